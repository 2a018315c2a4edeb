package apply

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewDeleteCommand returns the "argon delete" command.
func NewDeleteCommand(sess *session.Session) *cobra.Command {
	var from source
	var selector map[string]string
	var dryRun, volumes bool
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use:   "delete -f FILE|DIR|-",
		Short: "Remove the resources of YAML or Compose files",
		Long: `Stops and removes the resources that the files define. For a Compose project,
this includes services that are no longer in the files.

Volumes, shares and the disks of machines are kept unless you pass --volumes.
External resources, the data of bind mounts, and resources that something else
still uses are always kept. Removing data or a machine requires confirmation.`,
		Example: `  argon delete -f compose.yaml
  argon delete -f compose.yaml --volumes
  argon delete --selector compose.project=shop`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return command.Usagef(cmd, "to remove a resource by name, use a command such as `argon machine rm` or `argon app rm`")
			}
			return nil
		},
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if (len(from.paths) == 0) == (len(selector) == 0) {
				return command.Usagef(cmd, "specify either -f FILE or --selector KEY=VALUE")
			}
			return nil
		},
	}
	from.addFlags(cmd)
	cmd.Flags().StringToStringVarP(&selector, "selector", "l", nil,
		"remove the resources with the label `KEY=VALUE` instead of reading files (repeatable)")
	cmd.Flags().BoolVar(&volumes, "volumes", false, "also remove volumes and shares, with all their data")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the removals without making them")
	yes.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		files, project, err := from.read(sess)
		if project != nil {
			var exempt []*argonv1.ManifestFile
			selector, exempt, err = compose.DeletionScope(ctx, *project)
			files = append(files, exempt...)
		}
		if err != nil {
			return err
		}
		req := &argonv1.PlanApplyRequest{Files: files, PruneSelector: selector, Delete: true, KeepData: !volumes}
		return deleteResources(ctx, sess, c, req, dryRun, yes)
	})
	return cmd
}

func deleteResources(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.PlanApplyRequest, dryRun bool,
	yes confirm.Flag,
) error {
	plan, err := printPlan(ctx, sess, c, req)
	if err != nil {
		return err
	}
	removals := plan.GetRemovals()
	switch {
	case len(removals) == 0:
		fmt.Fprintln(sess.Out, "nothing to remove")
		return nil
	case dryRun:
		return nil
	case !req.GetKeepData():
		err = confirm.Ask(ctx, sess, yes, []string{"this permanently destroys the listed resources and their data"}, "delete")
	case slices.ContainsFunc(removals, func(r *argonv1.PruneStep) bool { return r.GetResource().GetKind() == "machine" }):
		err = confirm.Ask(ctx, sess, yes, []string{"this powers off and removes the listed machines, and keeps their disks"}, "delete")
	}
	if err != nil {
		return err
	}
	return prune(ctx, sess, c, req, removals, true, yes)
}
