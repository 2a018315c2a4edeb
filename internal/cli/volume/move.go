package volume

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

func moveCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.SetVolumeRequest{Storage: &argonv1.Storage{}}
	var noWait bool
	cmd := &cobra.Command{
		Use:   "move NAME --store STORE",
		Short: "Move a volume to another store, even while it is in use",
		Long: `Copies a volume to another store, switches to the copy, and deletes the
original. The volume can stay in use, but must have no snapshots. The move
continues in the background if this command is interrupted, and starts again
after a failover.

To cancel a move, move the volume to the store that it is still in.`,
		Example:           "  argon volume move db --store big\n  argon volume move db --store mirror --replicas 3",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.VolumeNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&req.Storage.Store, "store", "", "move the volume to this `STORE`: mirror, or the name of a Ceph store")
	cmd.Flags().Uint32Var(&req.Replicas, "replicas", 0, "number of replicas in the mirror: 1, 2 or 3 (default 2)")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting for the move to finish")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if req.GetStorage().GetStore() == "" {
			return command.Usagef(cmd, "--store is required")
		}
		return cliflag.CheckReplicas(cmd, req.GetReplicas())
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		now, err := c.Volumes.GetVolume(ctx, &argonv1.GetVolumeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		proto.Merge(req.Storage, now.GetVolume().GetVolume().GetStorage()) // SetVolume replaces the constraints.
		res, err := c.Volumes.SetVolume(ctx, req)
		if err != nil {
			return err
		}
		if noWait {
			return printVolume(sess, *f, res.GetVolume())
		}
		view, err := watch.Volume(ctx, sess, c, args[0], func(v *argonv1.Volume) bool { return v.GetMove() == nil })
		if err != nil {
			return err
		}
		if store := driver.StoreName(view.GetVolume()); store != req.GetStorage().GetStore() {
			return fmt.Errorf("volume %s: the move was canceled, and the volume stays in store %s", args[0], store)
		}
		return printVolume(sess, *f, view)
	})
	return cmd
}
