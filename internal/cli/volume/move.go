package volume

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

func moveCommand(sess *session.Session) *cobra.Command {
	spec := &argonv1.VolumeSpec{Storage: &argonv1.Storage{}}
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
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&spec.Storage.Store, "store", "", "move the volume to this `STORE`: mirror, or the name of a Ceph store")
	cmd.Flags().Uint32Var(&spec.Replicas, "replicas", 0, "number of replicas in the mirror: 1, 2 or 3 (default 2)")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting for the move to finish")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if spec.GetStorage().GetStore() == "" {
			return command.Usagef(cmd, "--store is required")
		}
		return cliflag.CheckReplicas(cmd, spec.GetReplicas())
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Set[*argonv1.Volume](ctx, c, &client.Change{Name: args[0], Spec: spec})
		if err != nil {
			return err
		}
		if noWait {
			return printVolume(sess, *f, res.GetResource().GetVolume())
		}
		view, err := watch.VolumeCopy(ctx, sess, c, args[0], func(s *argonv1.VolumeStatus) bool { return s.GetMove() != nil })
		if err != nil {
			return err
		}
		if store := view.GetStatus().GetStore(); store != spec.GetStorage().GetStore() {
			return fmt.Errorf("volume %s: the move was canceled, and the volume stays in store %s", args[0], store)
		}
		return printVolume(sess, *f, view)
	})
	return cmd
}
