package cli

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
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func (a *session) diskCommand() *cobra.Command {
	return group("disk", "The disks of servers",
		`  argon disk add s1 /dev/nvme1n1 --class nvme
  argon disk ls
  argon disk replace s1 d1 /dev/nvme2n1`,
		a.diskListCommand(), a.diskShowCommand(), a.diskAddCommand(), a.diskSetCommand(), a.diskRemoveCommand(), a.diskReplaceCommand())
}

func (a *session) diskListCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the disks", Example: "  argon disk ls\n  argon disk ls --on s1", Args: noArgs}
	f := addFormat(cmd)
	var server string
	a.addOn(cmd, &server, "only those of this `SERVER`")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		disks, err := disksOf(ctx, c, server)
		if err != nil {
			return err
		}
		return printList(a, *f, disks, diskColumns)
	})
	return cmd
}

// disksOf are those of a server; of all, if none is named.
func disksOf(ctx context.Context, c *client.Client, server string) (disks []*argonv1.DiskView, err error) {
	if server != "" {
		res, err := client.Call(ctx, c.Servers.GetServer, &argonv1.GetServerRequest{Name: server})
		return res.GetServer().GetDisks(), err
	}
	servers, err := every(client.All(ctx, c.Servers.ListServers, &argonv1.ListServersRequest{}, (*argonv1.ListServersResponse).GetServers))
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

func (a *session) diskShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show SERVER DISK", Short: "Show one disk, and what its failure would leave", Example: "  argon disk show s1 d1",
		Args: takes("SERVER", "DISK"), ValidArgsFunction: a.complete(serverNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		d, err := findDisk(ctx, c, args[0], args[1])
		if err != nil {
			return err
		}
		return showOne(a, *f, d, diskColumns, diskDetails)
	})
	return cmd
}

// changingDisks completes a command that changes a server's disks, and then lists them.
func (a *session) changingDisks(cmd *cobra.Command, change func(ctx context.Context, c *client.Client, args []string) error) *cobra.Command {
	f := addFormat(cmd)
	cmd.Args, cmd.ValidArgsFunction = takes(strings.Fields(cmd.Use)[1:]...), a.complete(serverNames)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := change(ctx, c, args); err != nil {
			return err
		}
		disks, err := disksOf(ctx, c, args[0])
		if err != nil {
			return err
		}
		return printList(a, *f, disks, diskColumns)
	})
	return cmd
}

func (a *session) diskAddCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add SERVER PATH",
		Short: "Give a server one more disk",
		Long: `Gives a server one more disk: a whole device, or an empty directory on a file
system of its own. A device is formatted, and the server mounts it from then on.
One with a file system or partitions on it is refused.

A disk that this cluster has used before, on any server, is never formatted: its
replicas are adopted.`,
		Example: "  argon disk add s1 /dev/nvme1n1 --class nvme\n  argon disk add s2 /mnt/big",
	}
	var sure confirmFlag
	sure.add(cmd)
	class := cmd.Flags().String("class", "", "what kind it is, such as nvme: volumes may ask for that")
	return a.changingDisks(cmd, func(ctx context.Context, c *client.Client, args []string) error {
		return a.addDisk(ctx, c, sure, &argonv1.AddDiskRequest{Server: args[0], Path: args[1], Class: *class})
	})
}

// addDisk says first what is there.
func (a *session) addDisk(ctx context.Context, c *client.Client, sure confirmFlag, req *argonv1.AddDiskRequest) error {
	req.DryRun = true
	res, err := client.Call(ctx, c.Servers.AddDisk, req)
	if err == nil && res.GetFormats() {
		lines := []string{fmt.Sprintf("%s is %s.", req.GetPath(), res.GetFound()), "It is formatted: data that no file system marks is lost."}
		err = a.confirm(ctx, sure, lines, path.Base(req.GetPath()))
	}
	if err == nil && len(res.GetAdoptions()) > 0 {
		lines := append([]string{fmt.Sprintf("%s is %s. If it is added:", req.GetPath(), res.GetFound())}, res.GetAdoptions()...)
		err = a.confirm(ctx, sure, lines, path.Base(req.GetPath()))
	}
	if err != nil {
		return err
	}
	req.DryRun = false
	added, err := waiting(ctx, a, "adding "+req.GetPath(), c.Servers.AddDisk, req)
	for _, line := range added.GetAdoptions() {
		if !slices.Contains(res.GetAdoptions(), line) { // the others were shown before
			fmt.Fprintln(a.err, line)
		}
	}
	return err
}

func (a *session) diskSetCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "set SERVER DISK", Short: "Change a disk's class, or use it again", Example: "  argon disk set s1 main --class ssd\n  argon disk set s1 main --use"}
	class := cmd.Flags().String("class", "", "what kind it is; replicas that ask for another leave it")
	use := cmd.Flags().Bool("use", false, "take back its removal")
	cmd.MarkFlagsOneRequired("class", "use")
	return a.changingDisks(cmd, func(ctx context.Context, c *client.Client, args []string) error {
		req := &argonv1.SetDiskRequest{Name: args[0], Disk: args[1]}
		if cmd.Flags().Changed("class") {
			req.Class = class
		}
		if *use {
			req.Leaving = new(false)
		}
		_, err := client.Call(ctx, c.Servers.SetDisk, req)
		return err
	})
}

func (a *session) diskRemoveCommand() *cobra.Command {
	return a.changingDisks(&cobra.Command{
		Use:   "rm SERVER DISK",
		Short: "Empty a disk, and give it up",
		Long: `Has a disk's replicas move to others, while they are used. When it is no longer
listed, it can be pulled. The disk "main" stays listed, and gets no replicas.`,
		Example: "  argon disk rm s1 d2",
	}, removeDisk)
}

func removeDisk(ctx context.Context, c *client.Client, args []string) error {
	_, err := client.Call(ctx, c.Servers.SetDisk, &argonv1.SetDiskRequest{Name: args[0], Disk: args[1], Leaving: new(true)})
	return err
}

func (a *session) diskReplaceCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "replace SERVER DISK PATH", Short: "Add a disk of the same class, and give the old one up", Example: "  argon disk replace s1 d2 /dev/sdf",
	}
	var sure confirmFlag
	sure.add(cmd)
	return a.changingDisks(cmd, func(ctx context.Context, c *client.Client, args []string) error {
		old, err := findDisk(ctx, c, args[0], args[1])
		if err != nil {
			return err
		}
		if err := a.addDisk(ctx, c, sure, &argonv1.AddDiskRequest{Server: args[0], Path: args[2], Class: old.GetDisk().GetClass()}); err != nil {
			return err
		}
		return removeDisk(ctx, c, args)
	})
}

var diskColumns = []column[*argonv1.DiskView]{
	{"server", func(v *argonv1.DiskView) cell { return plain(v.GetServer()) }},
	{"disk", func(v *argonv1.DiskView) cell { return plain(record.DiskName(v.GetDisk())) }},
	{"state", diskState},
	{"class", func(v *argonv1.DiskView) cell { return plain(v.GetDisk().GetClass()) }},
	{"used", func(v *argonv1.DiskView) cell {
		if u := v.GetUsage(); u != nil {
			return share(u.GetTotalBytes()-u.GetFreeBytes(), u.GetTotalBytes())
		}
		return plain("")
	}},
	{"full in", func(v *argonv1.DiskView) cell {
		if days, grows := record.DaysLeft(v.GetUsage()); grows && days < 1000 {
			return plain(fmt.Sprintf("%dd", days))
		}
		return plain("")
	}},
	{"replicas", func(v *argonv1.DiskView) cell { return number(v.GetReplicas()) }},
	{"only here", func(v *argonv1.DiskView) cell { return number(len(v.GetVolumesLostOnFailure())) }},
}

func diskState(v *argonv1.DiskView) cell {
	switch d := v.GetDisk(); {
	case !record.Works(d):
		return cell{"bad", red}
	case d.GetLeaving() && v.GetReplicas() > 0:
		return cell{"emptying", yellow}
	case d.GetLeaving():
		return plain("unused")
	}
	return cell{"good", green}
}

var diskDetails = []column[*argonv1.DiskView]{
	{"problem", func(v *argonv1.DiskView) cell { return cell{v.GetDisk().GetProblem(), red} }},
	{"path", func(v *argonv1.DiskView) cell { return plain(v.GetDisk().GetPath()) }},
	{"hardware", func(v *argonv1.DiskView) cell { return plain(v.GetDisk().GetHardware()) }},
	{"busy", func(v *argonv1.DiskView) cell { return plain(fmt.Sprintf("%d%%", v.GetUsage().GetBusyPercent())) }},
	{"lost with it", func(v *argonv1.DiskView) cell { return cell{strings.Join(v.GetVolumesLostOnFailure(), ", "), red} }},
	{"left with one replica", func(v *argonv1.DiskView) cell { return plain(strings.Join(v.GetVolumesLeftWithOneReplica(), ", ")) }},
}

// statusDisks says what the failure of one disk would leave, at the worst.
func statusDisks(s *argonv1.StatusResponse) cell {
	var disks []*argonv1.DiskView
	for _, server := range s.GetServers() {
		if !server.GetServer().GetWitness() && !server.GetServer().GetNoStore() {
			disks = append(disks, server.GetDisks()...)
		}
	}
	if len(disks) == 0 {
		return plain("")
	}
	worst := slices.MaxFunc(disks, func(a, b *argonv1.DiskView) int {
		return cmp.Or(cmp.Compare(len(a.GetVolumesLostOnFailure()), len(b.GetVolumesLostOnFailure())), cmp.Compare(len(a.GetVolumesLeftWithOneReplica()), len(b.GetVolumesLeftWithOneReplica())))
	})
	lost, one := len(worst.GetVolumesLostOnFailure()), len(worst.GetVolumesLeftWithOneReplica())
	switch {
	case lost > 0:
		return cell{fmt.Sprintf("%d; the failure of %s on %s would lose %s", len(disks), record.DiskName(worst.GetDisk()), worst.GetServer(), english.Plural(lost, "volume", "")), yellow}
	case one > 0:
		return plain(fmt.Sprintf("%d; a failure loses nothing, and may leave %s one replica", len(disks), english.Plural(one, "volume", "")))
	}
	return plain(fmt.Sprintf("%d; a failure loses nothing", len(disks)))
}
