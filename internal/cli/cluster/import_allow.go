package cluster

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
)

// importAllowEdit holds the flags of `cluster set` that change single entries of the import allow list.
type importAllowEdit struct{ add, remove []string }

func (e *importAllowEdit) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&e.add, "add-import-allow", nil, "add these `HOSTS` to the allowlist of private hosts for image downloads")
	cmd.Flags().StringSliceVar(&e.remove, "remove-import-allow", nil,
		"remove these `HOSTS` from the allowlist of private hosts for image downloads")
	cmd.MarkFlagsMutuallyExclusive("import-allow", "add-import-allow")
	cmd.MarkFlagsMutuallyExclusive("import-allow", "remove-import-allow")
}

func (e *importAllowEdit) given() bool { return len(e.add)+len(e.remove) > 0 }

// complete reads the current import allow list, applies the edits, and stores the result in req.
func (e *importAllowEdit) complete(ctx context.Context, c *client.Client, req *argonv1.SetClusterRequest) error {
	if !e.given() {
		return nil
	}
	status, err := c.Cluster.Status(ctx, &argonv1.StatusRequest{})
	if err != nil {
		return err
	}
	list := status.GetCluster().GetSettings().GetImportAllow()
	if err := cliflag.RemoveEntries(&list, "remove-import-allow", e.remove,
		func(host string) []string { return []string{host} }); err != nil {
		return err
	}
	for _, host := range e.add {
		if !slices.Contains(list, host) {
			list = append(list, host)
		}
	}
	req.Settings.ImportAllow = list
	req.UpdateMask.Paths = append(req.UpdateMask.Paths, "import_allow")
	return nil
}
