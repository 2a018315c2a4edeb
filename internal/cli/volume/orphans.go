package volume

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func orphansCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "orphans",
		Short: "List stored volumes that the catalog does not know",
		Long: `Lists the volumes that servers store although the catalog has no record of them.
They were usually created after the backup from which the catalog was restored.
Argon never deletes them. To use or to remove one, adopt it first.`,
		Example: "  argon volume orphans",
		Args:    command.Takes(),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := session.CallWithProgress(ctx, sess, "asking the servers",
			c.Volumes.ListOrphanedVolumes, &argonv1.ListOrphanedVolumesRequest{})
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		type view = *argonv1.OrphanedVolume
		return output.PrintList(sess.Out, *f, res.GetVolumes(), []output.Column[view]{
			output.Text("id", view.GetId),
			output.Text("size", func(v view) string { return output.Bytes(v.GetSizeBytes()) }),
			output.Text("servers", func(v view) string { return strings.Join(v.GetServers(), ",") }),
			output.Text("age", func(v view) string { return output.Age(sess.Now(), v.GetCreated()) }),
		})
	})
	return cmd
}

func adoptCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "adopt NAME ID",
		Short: "Add an orphaned volume to the catalog",
		Long: `Gives a name to a volume that "argon volume orphans" lists, and adds it to the
current project with its data and its snapshots.`,
		Example:           "  argon volume adopt db 01JGK3V9Q8W5T2M7X4B6N0C1DE",
		Args:              command.Takes("NAME", "ID"),
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := session.CallWithProgress(ctx, sess, "adopting volume "+args[0],
			c.Volumes.AdoptVolume, &argonv1.AdoptVolumeRequest{Name: args[0], Id: args[1]})
		if err != nil {
			return err
		}
		if status := res.GetVolume().GetStatus(); status.GetHealth() == argonv1.VolumeHealth_VOLUME_HEALTH_UNAVAILABLE {
			sess.Warn([]string{"volume " + args[0] + " is unavailable: " + status.GetAdvice()})
		}
		return printVolume(sess, *f, res.GetVolume())
	})
	return cmd
}
