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
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// This file: `argon volume resize|flatten|scrub`.

func resizeCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ResizeVolumeRequest{}
	size := cliflag.DiskSize()
	cmd := &cobra.Command{
		Use:   "resize NAME SIZE",
		Short: "Let a volume grow, also while it is used",
		Long: `Lets a volume grow, also while it is used. It can't become smaller: what lies
beyond the new end would be lost.`,
		Example:           "  argon volume resize db 40GiB",
		Args:              command.Takes("NAME", "SIZE"),
		ValidArgsFunction: completion.Args(sess, completion.VolumeNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := size.Set(args[1]); err != nil {
			return command.Usagef(cmd, "SIZE %v", err)
		}
		cliflag.PrintSizeNote(sess, "SIZE", size)
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name, req.SizeBytes = args[0], size.Bytes
		res, err := session.CallWithProgress(ctx, sess, "volume "+req.GetName()+" is growing", c.Volumes.ResizeVolume, req)
		if err != nil {
			return err
		}
		return printVolume(sess, *f, res.GetVolume())
	})
	return cmd
}

func printVolume(sess *session.Session, f output.Format, v *argonv1.VolumeView) error {
	return output.PrintOne(sess.Out, f, v, Columns(sess))
}

func flattenCommand(sess *session.Session) *cobra.Command {
	var noWait bool
	cmd := &cobra.Command{
		Use:   "flatten NAME",
		Short: "Copy what a clone needs of its base, and be free of it",
		Long: `Copies what a clone still reads from its image or snapshot into the clone, and
waits until that is done. It goes on in the background if this command is
interrupted, also while the volume is used. Then the image or the snapshot can
be removed.`,
		Example:           "  argon volume flatten test\n  argon volume flatten test --no-wait",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.VolumeNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return at once")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Volumes.FlattenVolume, &argonv1.FlattenVolumeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		view := res.GetVolume()
		if !noWait {
			view, err = watch.Volume(ctx, sess, c, args[0], func(v *argonv1.Volume) bool { return v.GetBase() == nil })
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
		Short: "Compare a volume's replicas, and repair what differs",
		Long: `Compares a volume's replicas, and its snapshots, by checksums, in the background
and at a gentle pace, and repairs a region that differs where it can be told
which copy is good. Each volume is scrubbed once a week without being asked; see
argon cluster set.`,
		Example:           "  argon volume scrub db --wait\n  argon volume show db",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.VolumeNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&wait, "wait", false, "return once it is done; fail if a region differs and nothing tells which copy is right")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Volumes.ScrubVolume, &argonv1.ScrubVolumeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		view := res.GetVolume()
		if wait {
			view, err = watch.Volume(ctx, sess, c, args[0], func(v *argonv1.Volume) bool { return v.GetScrub().GetFinished() >= res.GetNumber() })
			if err != nil {
				return err
			}
		}
		s := view.GetVolume().GetScrub()
		switch {
		case *f != output.Table:
			err = output.PrintData(sess.Out, *f, view)
		case !wait:
			fmt.Fprintf(sess.Out, "volume %s: a scrub was asked for: see `argon volume show %s`\n", args[0], args[0])
		default:
			fmt.Fprintf(sess.Out, "volume %s: %s compared, %d repaired\n", args[0], english.Plural(int(s.GetRegions()), "region", ""), s.GetRepaired())
		}
		if wait && s.GetUnresolved() > 0 {
			return errors.Join(err, fmt.Errorf("volume %s: %s, and nothing tells which copy is right", args[0], regionsDiffer(s.GetUnresolved())))
		}
		return err
	})
	return cmd
}
