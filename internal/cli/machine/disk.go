package machine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// This file: a machine's disks, and what is in its drives.

func cdCommand(sess *session.Session) *cobra.Command {
	return driveCommand(sess, "CD", `The image is of an ISO file: "argon image import tools tools.iso". A guest
that uses the CD that is there is asked to let go of it.`, func(req *argonv1.SetMachineRequest, image string) {
		req.InsertCd, req.EjectCd = image, image == ""
	})
}

func floppyCommand(sess *session.Session) *cobra.Command {
	return driveCommand(sess, "floppy", `The image is of a file of up to 2,880 KiB. It is write-protected. A machine
has the drive if it has a floppy when it starts.`, func(req *argonv1.SetMachineRequest, image string) {
		req.InsertFloppy, req.EjectFloppy = image, image == ""
	})
}

// driveCommand is that of a drive. put asks for an image in it, or for none.
func driveCommand(sess *session.Session, medium, long string, put func(req *argonv1.SetMachineRequest, image string)) *cobra.Command {
	name := strings.ToLower(medium)
	insert := &cobra.Command{
		Use: "insert MACHINE IMAGE", Short: "Put a " + medium + " into the drive, in the place of the one there", Args: command.Takes("MACHINE", "IMAGE"),
		Long: long, Example: "  argon machine " + name + " insert web tools",
	}
	eject := &cobra.Command{Use: "eject MACHINE", Short: "Take the " + medium + " out of the drive", Args: command.Takes("MACHINE"), Example: "  argon machine " + name + " eject web"}
	for _, cmd := range []*cobra.Command{insert, eject} {
		changesMachine(sess, cmd, func(_ context.Context, _ *client.Client, req *argonv1.SetMachineRequest, image string) error {
			put(req, image)
			return nil
		})
	}
	return command.Group(name, "The "+medium+" in a machine's drive", insert.Example+"\n"+eject.Example, insert, eject)
}

// changesMachine has a command change the machine that it names first. fill gets its second argument, if any.
func changesMachine(sess *session.Session, cmd *cobra.Command, fill func(ctx context.Context, c *client.Client, req *argonv1.SetMachineRequest, second string) error) {
	f := cliflag.AddFormat(cmd)
	cmd.ValidArgsFunction = completion.Args(sess, completion.MachineNames)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req := &argonv1.SetMachineRequest{Name: args[0]}
		if err := fill(ctx, c, req, strings.Join(args[1:], "")); err != nil {
			return err
		}
		return setMachine(ctx, sess, c, req, *f)
	})
}

func diskCommand(sess *session.Session) *cobra.Command {
	remove := &cobra.Command{
		Use: "rm MACHINE VOLUME", Short: "Take a disk away; its volume stays", Args: command.Takes("MACHINE", "VOLUME"), Example: "  argon machine disk rm db logs",
		Long: "A guest that runs is asked to let go of it: unmount it there first.",
	}
	changesMachine(sess, remove, func(_ context.Context, _ *client.Client, req *argonv1.SetMachineRequest, volume string) error {
		req.Detach = []string{volume}
		return nil
	})
	add := diskAddCommand(sess)
	return command.Group("disk", "A machine's disks", add.Example+"\n"+remove.Example, add, remove, diskSetCommand(sess))
}

func diskAddCommand(sess *session.Session) *cobra.Command {
	size := cliflag.DiskSize()
	cmd := &cobra.Command{
		Use: "add MACHINE VOLUME", Short: "Give a machine a disk, also while it runs", Args: command.Takes("MACHINE", "VOLUME"),
		Example: "  argon machine disk add db data\n  argon machine disk add db logs --size 50GiB",
	}
	cmd.Flags().Var(&size, "size", "make the volume first, empty and this large")
	var storage *argonv1.Storage
	cliflag.AddStorage(cmd, &storage)
	changesMachine(sess, cmd, func(_ context.Context, _ *client.Client, req *argonv1.SetMachineRequest, volume string) error {
		if storage != nil && size.Bytes == 0 {
			return errors.New("--class and --only-on go with --size: for a volume that is there, see `argon volume set`")
		}
		if size.Bytes == 0 {
			req.Attach = []string{volume}
		} else {
			req.CreateDisks = []*argonv1.NewDisk{{Name: volume, SizeBytes: size.Bytes, Storage: storage}}
		}
		return nil
	})
	return cmd
}

func diskSetCommand(sess *session.Session) *cobra.Command {
	size, boots := cliflag.DiskSize(), false
	cmd := &cobra.Command{
		Use: "set MACHINE VOLUME", Short: "Let a disk grow, or be the one that boots", Args: command.Takes("MACHINE", "VOLUME"),
		Example: "  argon machine disk set db logs --size 80GiB\n  argon machine disk set db root2 --boot",
	}
	cmd.Flags().Var(&size, "size", "let it grow to this size, also while the machine runs")
	cmd.Flags().BoolVar(&boots, "boot", false, "boot from it; stopped only")
	cmd.MarkFlagsOneRequired("size", "boot")
	changesMachine(sess, cmd, func(ctx context.Context, c *client.Client, req *argonv1.SetMachineRequest, volume string) error {
		if boots {
			req.Boot = volume
		}
		m, err := client.Call(ctx, c.Machines.GetMachine, &argonv1.GetMachineRequest{Name: req.GetName()})
		if err != nil || size.Bytes == 0 {
			return err
		}
		v, err := client.Call(ctx, c.Volumes.GetVolume, &argonv1.GetVolumeRequest{Name: volume})
		if err != nil {
			return err
		}
		if !slices.Contains(m.GetMachine().GetMachine().GetSpec().GetVolumeIds(), v.GetVolume().GetVolume().GetMeta().GetId()) {
			return fmt.Errorf("volume %s is no disk of machine %s: see `argon machine show %[2]s`", volume, req.GetName())
		}
		_, err = session.CallWithProgress(ctx, sess, "growing volume "+volume, c.Volumes.ResizeVolume, &argonv1.ResizeVolumeRequest{Name: volume, SizeBytes: size.Bytes})
		return err
	})
	return cmd
}
