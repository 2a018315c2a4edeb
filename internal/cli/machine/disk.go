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

// This file implements the commands for a machine's disks and removable drives.

func cdCommand(sess *session.Session) *cobra.Command {
	return driveCommand(sess, "CD", `The image must be an ISO file: "argon image import tools tools.iso". If the
guest is using the current CD, it is asked to release it.`, func(req *client.Change, image string) {
		req.Spec, req.Fields = &argonv1.MachineSpec{Cd: image}, []string{"cd"}
	})
}

func floppyCommand(sess *session.Session) *cobra.Command {
	return driveCommand(sess, "floppy", `The image must be a file of at most 2,880 KiB, and is write-protected. A machine
has a floppy drive only if a floppy is inserted when it starts.`, func(req *client.Change, image string) {
		req.Spec, req.Fields = &argonv1.MachineSpec{Floppy: image}, []string{"floppy"}
	})
}

// driveCommand returns the command group for a removable drive. The "put" function stores an image
// name in the request. An empty name ejects the medium.
func driveCommand(sess *session.Session, medium, long string, put func(req *client.Change, image string)) *cobra.Command {
	name := strings.ToLower(medium)
	insert := &cobra.Command{
		Use: "insert MACHINE IMAGE", Short: "Insert a " + medium + ", replacing the current one", Args: command.Takes("MACHINE", "IMAGE"),
		Long: long, Example: "  argon machine " + name + " insert web tools",
	}
	eject := &cobra.Command{
		Use: "eject MACHINE", Short: "Eject the " + medium + " from the drive", Args: command.Takes("MACHINE"),
		Example: "  argon machine " + name + " eject web",
	}
	for _, cmd := range []*cobra.Command{insert, eject} {
		setRunUpdate(sess, cmd, func(_ context.Context, _ *client.Client, req *client.Change, image string) error {
			put(req, image)
			return nil
		})
	}
	return command.Group(name, "Manage the "+medium+" in a machine's drive", insert.Example+"\n"+eject.Example, insert, eject)
}

// setRunUpdate sets the run function of cmd so that it updates the machine named by the command's
// first argument. The "fill" function populates the update request. It receives the command's
// second argument, if there is one.
func setRunUpdate(
	sess *session.Session, cmd *cobra.Command,
	fill func(ctx context.Context, c *client.Client, req *client.Change, second string) error,
) {
	f := cliflag.AddFormat(cmd)
	cmd.ValidArgsFunction = completion.Args(sess, completion.Names[*argonv1.Machine])
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req := &client.Change{Name: args[0], Devices: &client.Devices{}}
		if err := fill(ctx, c, req, strings.Join(args[1:], "")); err != nil {
			return err
		}
		return setMachine(ctx, sess, c, req, *f)
	})
}

func diskCommand(sess *session.Session) *cobra.Command {
	remove := &cobra.Command{
		Use: "rm MACHINE VOLUME", Short: "Detach a disk and keep its volume", Args: command.Takes("MACHINE", "VOLUME"),
		Example: "  argon machine disk rm db logs",
		Long:    "A running guest is asked to release the disk. Unmount it in the guest first.",
	}
	setRunUpdate(sess, remove, func(_ context.Context, _ *client.Client, req *client.Change, volume string) error {
		req.Spec = &argonv1.MachineSpec{Detach: []string{volume}}
		return nil
	})
	add := diskAddCommand(sess)
	return command.Group("disk", "Manage a machine's disks", add.Example+"\n"+remove.Example, add, remove, diskSetCommand(sess))
}

func diskAddCommand(sess *session.Session) *cobra.Command {
	size := cliflag.DiskSize()
	cmd := &cobra.Command{
		Use: "add MACHINE VOLUME", Short: "Attach a disk to a machine, even while it runs", Args: command.Takes("MACHINE", "VOLUME"),
		Example: "  argon machine disk add db data\n  argon machine disk add db logs --size 50GiB",
	}
	cmd.Flags().Var(&size, "size", "create the disk as a new, empty volume of this size")
	var storage *argonv1.Storage
	cliflag.AddStorage(cmd, &storage)
	setRunUpdate(sess, cmd, func(_ context.Context, _ *client.Client, req *client.Change, volume string) error {
		if storage != nil && size.Bytes == 0 {
			return errors.New("--store, --class, --only-on and --encrypt require --size: for an existing volume, see `argon volume set`")
		}
		if size.Bytes == 0 {
			req.Devices.Attach = []string{volume}
		} else {
			req.Spec = &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{{Name: volume, SizeBytes: size.Bytes, Storage: storage}}}
		}
		return nil
	})
	return cmd
}

func diskSetCommand(sess *session.Session) *cobra.Command {
	size, boots := cliflag.DiskSize(), false
	cmd := &cobra.Command{
		Use: "set MACHINE VOLUME", Short: "Grow a disk or make it the boot disk", Args: command.Takes("MACHINE", "VOLUME"),
		Example: "  argon machine disk set db logs --size 80GiB\n  argon machine disk set db root2 --boot",
	}
	cmd.Flags().Var(&size, "size", "grow the disk to this size, even while the machine runs")
	cmd.Flags().BoolVar(&boots, "boot", false, "make this the boot disk; the machine must be stopped")
	cmd.MarkFlagsOneRequired("size", "boot")
	setRunUpdate(sess, cmd, func(ctx context.Context, c *client.Client, req *client.Change, volume string) error {
		if boots {
			req.Devices.Boot = volume
		}
		m, err := client.Get[*argonv1.Machine](ctx, c, req.Name)
		if err != nil || !cmd.Flags().Changed("size") {
			return err
		}
		v, err := client.Get[*argonv1.Volume](ctx, c, volume)
		if err != nil {
			return err
		}
		if !slices.Contains(m.GetStatus().GetVolumeNames(), v.GetMeta().GetName()) {
			return fmt.Errorf("volume %s is not a disk of machine %s: see `argon machine show %[2]s`", volume, req.Name)
		}
		_, err = session.Set[*argonv1.Volume](ctx, sess, c, "growing volume "+volume,
			&client.Change{Name: volume, Spec: &argonv1.VolumeSpec{SizeBytes: size.Bytes}, Fields: []string{"size_bytes"}})
		return err
	})
	return cmd
}
