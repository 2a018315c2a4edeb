package volume

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func cloneCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.CloneVolumeRequest{}
	cmd := &cobra.Command{
		Use:   "clone NAME[/SNAPSHOT] NEWNAME",
		Short: "Clone a volume or one of its snapshots",
		Long: `Creates a volume with the same contents, size, replica count and store. The
clone of a volume that is in use is crash-consistent. It is usable at once. Its
data is copied in the background, unless --linked is given.`,
		Example:           "  argon volume clone db db-test\n  argon volume clone db/monday report --linked",
		Args:              command.Takes("NAME[/SNAPSHOT]", "NEWNAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&req.Linked, "linked", false,
		"share data with a snapshot of the source instead of copying it; the snapshot cannot be removed while the clone uses it")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if strings.HasSuffix(args[0], "/") {
			return command.Usagef(cmd, "the snapshot name in %q is empty", args[0])
		}
		req.Name, req.Snapshot, _ = strings.Cut(args[0], "/")
		req.Clone = args[1]
		res, err := session.CallWithProgress(ctx, sess, "cloning volume "+req.GetName(), c.Volumes.CloneVolume, req)
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return printVolume(sess, *f, res.GetVolume())
	})
	return cmd
}

func renameCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Rename a volume",
		Long: `Renames a volume. Its snapshots, its clones and a machine that uses it are not
affected. A volume that an app or a share mounts cannot be renamed.`,
		Example: "  argon volume rename db db-old",
	}
	return crud.Commands[*argonv1.Volume]{Session: sess, Columns: Columns(sess)}.Rename(cmd)
}
