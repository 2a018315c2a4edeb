package disk

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon disk" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("disk", "Manage server disks",
		`  argon disk add s1 /dev/nvme1n1 --class nvme
  argon disk ls
  argon disk replace s1 d1 /dev/nvme2n1`,
		listCommand(sess), showCommand(sess), addCommand(sess), setCommand(sess), removeCommand(sess), replaceCommand(sess),
		recoveryKeyCommand(sess), rotateKeyCommand(sess))
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List disks", Example: "  argon disk ls\n  argon disk ls --on s1", Args: command.NoArgs}
	var server string
	cliflag.AddServerFilter(sess, cmd, &server, "list only the disks of this `SERVER`")
	return crud.PrintList(sess, cmd, Columns, func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.DiskView, error) {
		return disksOf(ctx, c, server)
	})
}

// disksOf returns the disks of a server, or of all servers if server is empty.
func disksOf(ctx context.Context, c *client.Client, server string) (disks []*argonv1.DiskView, err error) {
	if server != "" {
		res, err := c.Servers.GetServer(ctx, &argonv1.GetServerRequest{Name: server})
		return res.GetServer().GetDisks(), err
	}
	servers, err := query.ListServers(ctx, c)
	for _, s := range servers {
		disks = append(disks, s.GetDisks()...)
	}
	return disks, err
}

func findDisk(ctx context.Context, c *client.Client, server, name string) (*argonv1.DiskView, error) {
	disks, err := disksOf(ctx, c, server)
	for _, d := range disks {
		if record.DiskName(d.GetDisk()) == name {
			return d, nil
		}
	}
	return nil, cmp.Or(err, fmt.Errorf("server %s has no disk %q: see `argon disk ls`", server, name))
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show SERVER DISK", Short: "Show a disk and the impact of its failure", Example: "  argon disk show s1 d1",
		Args: command.Takes("SERVER", "DISK"), ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		d, err := findDisk(ctx, c, args[0], args[1])
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, d, Columns, diskDetails)
	})
	return cmd
}

// changeCommand sets the run function of cmd. That function calls "change" to modify a server's
// disks, and then lists those disks.
func changeCommand(
	sess *session.Session, cmd *cobra.Command, change func(ctx context.Context, c *client.Client, args []string) error,
) *cobra.Command {
	f := cliflag.AddFormat(cmd)
	cmd.Args, cmd.ValidArgsFunction = command.Takes(strings.Fields(cmd.Use)[1:]...), completion.Args(sess, completion.ServerNames)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := change(ctx, c, args); err != nil {
			return err
		}
		disks, err := disksOf(ctx, c, args[0])
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, disks, Columns)
	})
	return cmd
}

func addCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add SERVER PATH",
		Short: "Add a disk to a server",
		Long: `Adds a disk to a server. PATH is a whole device, or an empty directory on a
separate file system. A device is formatted, and the server mounts it from then
on. A device that has a file system or partitions is rejected.

A disk that this cluster has used before, on any server, is never formatted: its
replicas are adopted.

With --encrypt, the cluster holds the device's key and unlocks it at each boot.`,
		Example: "  argon disk add s1 /dev/nvme1n1 --class nvme\n  argon disk add s2 /mnt/big\n  argon disk add s3 /dev/sdc --store big",
	}
	var confirmFlag confirm.Flag
	confirmFlag.Add(cmd)
	req := &argonv1.AddDiskRequest{}
	cmd.Flags().BoolVar(&req.Encrypt, "encrypt", false, "encrypt the device with LUKS2")
	readKey := cliflag.AddRecoveryKey(cmd, "unlock a disk that the cluster has no key for with the key in `FILE`")
	cmd.Flags().StringVar(&req.Class, "class", "", "disk class that volumes can request, such as nvme")
	cmd.Flags().StringVar(&req.Store, "store", "", "add the device to the Ceph store with this `NAME`")
	cmd.PreRunE = func(*cobra.Command, []string) (err error) {
		req.RecoveryKey, err = readKey()
		return err
	}
	return changeCommand(sess, cmd, func(ctx context.Context, c *client.Client, args []string) error {
		req.Server, req.Path = args[0], args[1]
		return addDisk(ctx, sess, c, confirmFlag, req)
	})
}

// addDisk adds a disk to a server. It first does a dry run, and asks for confirmation if the disk
// would be formatted or if replicas that are already on it would be adopted.
func addDisk(ctx context.Context, sess *session.Session, c *client.Client, confirmFlag confirm.Flag, req *argonv1.AddDiskRequest) error {
	req.DryRun = true
	res, err := c.Servers.AddDisk(ctx, req)
	if err == nil && res.GetFormats() {
		lines := []string{fmt.Sprintf("%s is %s.", req.GetPath(), res.GetFound()), "It will be formatted. Any raw data on it will be lost."}
		err = confirm.Ask(ctx, sess, confirmFlag, lines, path.Base(req.GetPath()))
	}
	if err == nil && len(res.GetAdoptions()) > 0 {
		lines := append([]string{fmt.Sprintf("%s is %s. If it is added:", req.GetPath(), res.GetFound())}, res.GetAdoptions()...)
		err = confirm.Ask(ctx, sess, confirmFlag, lines, path.Base(req.GetPath()))
	}
	if err != nil {
		return err
	}
	req.DryRun = false
	added, err := session.CallWithProgress(ctx, sess, "adding "+req.GetPath(), c.Servers.AddDisk, req)
	if key := added.GetRecoveryKey(); key != "" {
		fmt.Fprintf(sess.Err, "Save the recovery key of disk %s outside the cluster:\n%s\n", added.GetDisk(), key)
	}
	for _, line := range added.GetAdoptions() {
		if !slices.Contains(res.GetAdoptions(), line) { // Adoptions from the dry run were already shown in the confirmation prompt.
			fmt.Fprintln(sess.Err, line)
		}
	}
	return err
}

func setCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set SERVER DISK", Short: "Change a disk's class or cancel its removal",
		Example: "  argon disk set s1 main --class ssd\n  argon disk set s1 main --use",
	}
	class := cmd.Flags().String("class", "", "new disk class, such as nvme; replicas that require another class move off the disk")
	use := cmd.Flags().Bool("use", false, "cancel the disk's pending removal and keep using the disk")
	cmd.MarkFlagsOneRequired("class", "use")
	return changeCommand(sess, cmd, func(ctx context.Context, c *client.Client, args []string) error {
		req := &argonv1.SetDiskRequest{Name: args[0], Disk: args[1]}
		if cmd.Flags().Changed("class") {
			req.Class = class
		}
		if *use {
			req.Leaving = new(false)
		}
		_, err := c.Servers.SetDisk(ctx, req)
		return err
	})
}

func removeCommand(sess *session.Session) *cobra.Command {
	return changeCommand(sess, &cobra.Command{
		Use:   "rm SERVER DISK",
		Short: "Drain and remove a disk",
		Long: `Moves a disk's replicas to other disks while they remain in use. Once the disk
is no longer listed, it can be physically removed. The disk "main" stays listed
but receives no new replicas. The key of an encrypted disk is destroyed.`,
		Example: "  argon disk rm s1 d2",
	}, removeDisk)
}

func removeDisk(ctx context.Context, c *client.Client, args []string) error {
	_, err := c.Servers.SetDisk(ctx, &argonv1.SetDiskRequest{Name: args[0], Disk: args[1], Leaving: new(true)})
	return err
}

func replaceCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "replace SERVER DISK PATH", Short: "Replace a disk with a new one of the same class",
		Example: "  argon disk replace s1 d2 /dev/sdf",
	}
	encrypt := cmd.Flags().Bool("encrypt", false, "encrypt the new device with LUKS2 (default: if the old disk is encrypted)")
	var confirmFlag confirm.Flag
	confirmFlag.Add(cmd)
	return changeCommand(sess, cmd, func(ctx context.Context, c *client.Client, args []string) error {
		old, err := findDisk(ctx, c, args[0], args[1])
		if err != nil {
			return err
		}
		if err := addDisk(ctx, sess, c, confirmFlag,
			&argonv1.AddDiskRequest{
				Server: args[0], Path: args[2], Class: old.GetDisk().GetClass(), Store: old.GetStore(),
				Encrypt: *encrypt || old.GetDisk().GetEncrypted() && !cmd.Flags().Changed("encrypt"),
			}); err != nil {
			return err
		}
		return removeDisk(ctx, c, args)
	})
}

var Columns = []output.Column[*argonv1.DiskView]{
	output.Text("server", (*argonv1.DiskView).GetServer),
	output.Text("disk", func(v *argonv1.DiskView) string { return record.DiskName(v.GetDisk()) }),
	{Name: "state", Value: diskState},
	{Name: "class", Value: func(v *argonv1.DiskView) output.Cell {
		if v.GetStore() != "" {
			return output.Plain("ceph:" + v.GetStore())
		}
		return output.Plain(v.GetDisk().GetClass())
	}},
	output.Text("encrypted", encryption),
	{Name: "used", Value: func(v *argonv1.DiskView) output.Cell {
		if u := v.GetUsage(); u != nil {
			return output.Usage(u.GetTotalBytes()-u.GetFreeBytes(), u.GetTotalBytes())
		}
		return output.Plain("")
	}},
	{Name: "full in", Value: func(v *argonv1.DiskView) output.Cell {
		if days, grows := record.DaysLeft(v.GetUsage()); grows && days < 1000 {
			return output.Plain(fmt.Sprintf("%dd", days))
		}
		return output.Plain("")
	}},
	{Name: "replicas", Value: func(v *argonv1.DiskView) output.Cell { return output.Number(v.GetReplicas()) }},
	{Name: "at risk", Value: func(v *argonv1.DiskView) output.Cell { return output.Number(len(v.GetVolumesLostOnFailure())) }},
}

func diskState(v *argonv1.DiskView) output.Cell {
	switch d := v.GetDisk(); {
	case !record.DiskHealthy(d):
		return output.Cell{Text: "failed", Color: output.Red}
	case v.GetStore() != "" && v.GetPhase() != cephrecord.OSDActive:
		return output.Cell{Text: record.FormatEnum(v.GetPhase()), Color: output.Yellow}
	case d.GetLeaving() && (v.GetReplicas() > 0 || v.GetStore() != ""):
		return output.Cell{Text: "draining", Color: output.Yellow}
	case d.GetLeaving():
		return output.Plain("unused")
	}
	if n := v.GetDisk().GetChecksumErrors(); n > 0 {
		return output.Cell{Text: english.Plural(int(n), "checksum error", ""), Color: output.Yellow}
	}
	return output.Cell{Text: "healthy", Color: output.Green}
}

var diskDetails = []output.Column[*argonv1.DiskView]{
	{Name: "problem", Value: func(v *argonv1.DiskView) output.Cell {
		return output.Cell{Text: v.GetDisk().GetProblem(), Color: output.Red}
	}},
	output.Text("waiting for", (*argonv1.DiskView).GetWaitingFor),
	output.Text("path", func(v *argonv1.DiskView) string { return v.GetDisk().GetPath() }),
	output.Text("hardware", func(v *argonv1.DiskView) string { return v.GetDisk().GetHardware() }),
	output.Text("utilization", func(v *argonv1.DiskView) string {
		return fmt.Sprintf("%d%%", v.GetUsage().GetBusyPercent())
	}),
	{Name: "lost on failure", Value: func(v *argonv1.DiskView) output.Cell {
		return output.Cell{Text: strings.Join(v.GetVolumesLostOnFailure(), ", "), Color: output.Red}
	}},
	output.Text("left with one replica", func(v *argonv1.DiskView) string {
		return strings.Join(v.GetVolumesLeftWithOneReplica(), ", ")
	}),
}

// StatusCell summarizes the worst-case impact of a single disk failure.
func StatusCell(s *argonv1.StatusResponse) output.Cell {
	var disks []*argonv1.DiskView
	for _, server := range s.GetServers() {
		if record.HasRole(server.GetServer(), record.RoleStore) {
			disks = append(disks, server.GetDisks()...)
		}
	}
	disks = slices.DeleteFunc(disks, func(d *argonv1.DiskView) bool { return d.GetStore() != "" }) // Ceph reports its own health.
	if len(disks) == 0 {
		return output.Plain("")
	}
	worst := slices.MaxFunc(disks, func(a, b *argonv1.DiskView) int {
		return cmp.Or(cmp.Compare(len(a.GetVolumesLostOnFailure()), len(b.GetVolumesLostOnFailure())),
			cmp.Compare(len(a.GetVolumesLeftWithOneReplica()), len(b.GetVolumesLeftWithOneReplica())))
	})
	lost, one := len(worst.GetVolumesLostOnFailure()), len(worst.GetVolumesLeftWithOneReplica())
	switch {
	case lost > 0:
		return output.Cell{
			Text: fmt.Sprintf("%d; the failure of %s on %s would lose %s",
				len(disks), record.DiskName(worst.GetDisk()), worst.GetServer(), english.Plural(lost, "volume", "")),
			Color: output.Yellow,
		}
	case one > 0:
		return output.Plain(fmt.Sprintf("%d; a failure loses nothing, and may leave %s with one replica",
			len(disks), english.Plural(one, "volume", "")))
	}
	return output.Plain(fmt.Sprintf("%d; a failure loses nothing", len(disks)))
}
