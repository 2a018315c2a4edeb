package cli

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

func (a *session) imageSetCommand() *cobra.Command {
	req := &argonv1.SetImageRequest{}
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change an image's replica count",
		Long: `Changes how many servers keep an image; the default is 2. Copies are added and
removed in the background. A server whose volumes read from the image keeps its
copy in any case.`,
		Example:           "  argon image set debian --replicas 3",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(imageNames),
	}
	f := addFormat(cmd)
	cmd.Flags().Uint32Var(&req.Replicas, "replicas", 0, "number of servers that keep the image: 1, 2 or 3")
	cmd.MarkFlagsOneRequired("replicas")
	cmd.PreRunE = checkChangedReplicas(&req.Replicas)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		res, err := client.Call(ctx, c.Images.SetImage, req)
		if err != nil {
			return err
		}
		return printOne(a, *f, res.GetImage(), a.imageColumns())
	})
	return cmd
}

// checkChangedReplicas validates --replicas if it was given.
func checkChangedReplicas(replicas *uint32) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, _ []string) error {
		if !cmd.Flags().Changed("replicas") {
			return nil
		}
		return checkReplicas(cmd, *replicas)
	}
}
