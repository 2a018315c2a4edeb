package volume

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func trustCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "trust NAME",
		Short: "Mark a volume as trusted so that containers can mount it",
		Long: `Allows servers to mount the volume for containers. A server's own kernel parses
the file system, and a crafted file system can crash or take over that kernel.
Argon therefore refuses a volume that was imported, created from an image, or
attached to a machine or an NBD client, until you run this command.

The consent covers the volume and its snapshots. It ends when an import, a
machine or a client gets write access again. If you do not trust the source of
the data, use the volume with "argon machine run" instead.`,
		Example:           "  argon volume trust dbdata",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	return crud.PrintOne(sess, cmd, Columns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.Volume, error) {
		res, err := c.Volumes.TrustVolume(ctx, &argonv1.TrustVolumeRequest{Name: args[0]})
		return res.GetVolume(), err
	})
}

// trustCell shows whether containers may mount a volume.
func trustCell(v *argonv1.Volume) output.Cell {
	if v.GetStatus().GetTrusted() {
		return output.Plain("yes")
	}
	return output.Plain("no: containers cannot mount it; see `argon volume trust --help`")
}
