package volume

import (
	"context"
	"errors"
	"fmt"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// This file implements `argon volume resize`, `flatten` and `scrub`.

func resizeCommand(sess *session.Session) *cobra.Command {
	req := &client.Change{}
	size := cliflag.DiskSize()
	cmd := &cobra.Command{
		Use:   "resize NAME SIZE",
		Short: "Grow a volume, even while it is in use",
		Long: `Grows a volume, even while it is in use. A volume cannot shrink, because the
data beyond the new end would be lost.`,
		Example:           "  argon volume resize db 40GiB",
		Args:              command.Takes("NAME", "SIZE"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := size.Set(args[1]); err != nil {
			return command.Usagef(cmd, "SIZE %v", err)
		}
		cliflag.PrintSizeNote(sess, "SIZE", size)
		return nil
	}
	return crud.PrintOne(sess, cmd, Columns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.Volume, error) {
		req.Name, req.Spec, req.Fields = args[0], &argonv1.VolumeSpec{SizeBytes: size.Bytes}, []string{"size_bytes"}
		res, err := session.Set[*argonv1.Volume](ctx, sess, c, "resizing volume "+req.Name, req)
		return res.GetResource().GetVolume(), err
	})
}

func printVolume(sess *session.Session, f output.Format, v *argonv1.Volume) error {
	return output.PrintOne(sess.Out, f, v, Columns(sess))
}

func flattenCommand(sess *session.Session) *cobra.Command {
	var noWait bool
	cmd := &cobra.Command{
		Use:   "flatten NAME",
		Short: "Make a cloned volume independent of its image or snapshot",
		Long: `Copies the data that a clone still reads from its image or snapshot into the
clone, and waits for the copy to finish. The volume can stay in use, and the
copy continues in the background if this command is interrupted. Afterwards the
image or snapshot can be removed.`,
		Example:           "  argon volume flatten test\n  argon volume flatten test --no-wait",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return without waiting for the copy to finish")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Volumes.FlattenVolume(ctx, &argonv1.FlattenVolumeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		view := res.GetVolume()
		if !noWait {
			view, err = watch.VolumeCopy(ctx, sess, c, args[0], (*argonv1.VolumeStatus).GetFlattening)
			if err != nil {
				return err
			}
		}
		return printVolume(sess, *f, view)
	})
	return cmd
}

func scrubCommand(sess *session.Session) *cobra.Command {
	var wait bool
	cmd := &cobra.Command{
		Use:   "scrub NAME",
		Short: "Verify a volume's replicas and repair corrupted regions",
		Long: `Verifies and compares all replicas of a volume, including its snapshots, in the
background at a limited rate. Damaged data is repaired if any in-sync replica
still has a good copy of it. Every volume is also scrubbed automatically once a
week; see argon cluster set.`,
		Example:           "  argon volume scrub db --wait\n  argon volume show db",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&wait, "wait", false, "wait for the scrub to finish, and fail if it finds corruption that cannot be repaired")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Volumes.ScrubVolume(ctx, &argonv1.ScrubVolumeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		view := res.GetVolume()
		if wait {
			view, err = watch.Volume(ctx, sess, c, args[0], func(v *argonv1.Volume) bool {
				return v.GetStatus().GetScrub().GetFinished() >= res.GetNumber()
			})
			if err != nil {
				return err
			}
		}
		s := view.GetStatus().GetScrub()
		switch {
		case *f != output.Table:
			err = output.PrintData(sess.Out, *f, view)
		case !wait:
			fmt.Fprintf(sess.Out, "volume %s: scrub requested: see `argon volume show %s`\n", args[0], args[0])
		default:
			fmt.Fprintf(sess.Out, "volume %s: %s compared, %d repaired\n",
				args[0], english.Plural(int(s.GetRegions()), "region", ""), s.GetRepaired())
		}
		if wait && s.GetUnresolved() > 0 {
			return errors.Join(err, fmt.Errorf("volume %s: %s, and no replica is known to be good, so the data cannot be repaired",
				args[0], regionsDamaged(s.GetUnresolved())))
		}
		return err
	})
	return cmd
}
