package machine

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/snapshot"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// NewCommand returns the "argon machine" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("machine", "Manage virtual machines and system containers",
		`  argon machine create web --image debian --disk 10GiB --memory 1GiB --publish 8080:80
  argon machine ls
  argon machine console web`,
		createCommand(sess), runCommand(sess), listCommand(sess), showCommand(sess),
		startCommand(sess), stopCommand(sess), snapshot.NewMachineCommand(sess), removeCommand(sess),
		migrateCommand(sess), consoleCommand(sess), execCommand(sess),
		checkpointCommand(sess), suspendCommand(sess), resumeCommand(sess), cloneCommand(sess),
		cloudInitCommand(sess), networkCommand(sess), vncCommand(sess), screenshotCommand(sess), setCommand(sess),
		pauseCommand(sess), unpauseCommand(sess), resetCommand(sess), restartCommand(sess), renameCommand(sess),
		importCommand(sess), exportCommand(sess), profileCommand(sess), cdCommand(sess), floppyCommand(sess), diskCommand(sess),
		inventoryCommand(sess))
	cmd.Aliases = []string{"vm"}
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Short: "List machines",
		Example: `  argon machine ls
  argon machine ls --on s2 --state running --label team=shop
  argon machine ls -o json | jq -r '.[] | [.meta.name, .status.serverName] | @tsv'`,
	}
	cliflag.AddServerFilter(sess, cmd, new(string), "list only machines that are assigned to `SERVER`")
	cliflag.AddEnum(cmd, new([]argonv1.MachineState), "state", "in this `STATE`")
	return crud.Commands[*argonv1.Machine]{
		Session: sess, Columns: Columns(sess),
		Filters: map[string]string{"on": "status.server_name", "state": "status.state"},
	}.List(cmd)
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a machine",
		Example:           "  argon machine show web",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Get[*argonv1.Machine](ctx, c, args[0])
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res, Columns(sess), Details)
	})
	return cmd
}

func Columns(sess *session.Session) []output.Column[*argonv1.Machine] {
	type view = *argonv1.Machine
	return []output.Column[view]{
		output.Text("name", func(v view) string { return v.GetMeta().GetName() }),
		{Name: "state", Value: workload.MachineState},
		output.Text("server", func(v view) string { return v.GetStatus().GetServerName() }),
		{Name: "cpus", Value: func(v view) output.Cell {
			return activeValue(v, (*argonv1.Hardware).GetCpus, v.GetSpec().GetCpus(), formatNumber)
		}},
		{Name: "memory", Value: func(v view) output.Cell {
			return activeValue(v, (*argonv1.Hardware).GetMemoryBytes, v.GetSpec().GetMemoryBytes(), output.Bytes)
		}},
		output.Text("ports", func(v view) string {
			return workload.FormatPorts(v.GetSpec().GetPorts())
		}),
		output.Text("addresses", func(v view) string {
			return strings.Join(workload.Addresses(v), ",")
		}),
		output.Text("since", func(v view) string {
			return output.Age(sess.Now(), v.GetStatus().GetSince())
		}),
		{Name: "reason", Value: func(v view) output.Cell {
			if gap := v.GetStatus().GetProtection().GetReason(); gap != "" && v.GetStatus().GetReason() == "" {
				return output.Cell{Text: "not protected: " + gap, Color: output.Yellow}
			}
			return output.Plain(v.GetStatus().GetReason())
		}},
	}
}

// activeValue formats one hardware setting of a machine. It shows the value that the running guest
// uses. If a different value will apply at the next start, it shows that value too.
func activeValue[T comparable](v *argonv1.Machine, of func(*argonv1.Hardware) T, wanted T, show func(T) string) output.Cell {
	has := v.GetStatus().GetActiveHardware()
	if len(v.GetStatus().GetPendingRestart()) == 0 || has == nil || of(has) == wanted {
		return output.Plain(show(wanted))
	}
	return output.Cell{Text: show(of(has)) + ", then " + show(wanted), Color: output.Yellow}
}

func formatNumber(n uint32) string { return strconv.FormatUint(uint64(n), 10) }

// Details holds the extra columns that are shown for a single machine.
var Details = []output.Column[*argonv1.Machine]{
	output.Text("desired", func(v *argonv1.Machine) string {
		return record.FormatEnum(v.GetStatus().GetDesired())
	}),
	{Name: "cpu usage", Value: func(v *argonv1.Machine) output.Cell {
		if v.Status.CpuPercent == nil {
			return output.Plain("")
		}
		return output.Plain(fmt.Sprintf("%d %% of a CPU (recent average)", v.GetStatus().GetCpuPercent()))
	}},
	{Name: "at next start", Value: func(v *argonv1.Machine) output.Cell {
		return output.Cell{Text: strings.Join(v.GetStatus().GetPendingRestart(), "; "), Color: output.Yellow}
	}},
	{Name: "pending hotplug", Value: func(v *argonv1.Machine) output.Cell {
		return output.Cell{Text: strings.Join(v.GetStatus().GetPendingHotplug(), "; "), Color: output.Yellow}
	}},
	{Name: "hotplug error", Value: func(v *argonv1.Machine) output.Cell {
		return output.Cell{Text: v.GetStatus().GetDevicesDetail(), Color: output.Yellow}
	}},
	{Name: "closed ports", Value: func(v *argonv1.Machine) output.Cell {
		return output.Cell{Text: strings.Join(v.GetStatus().GetClosedPorts(), "; "), Color: output.Yellow}
	}},
	output.Text("labels", func(v *argonv1.Machine) string {
		return output.Labels(v.GetMeta().GetLabels())
	}),
	{Name: "deletion protection", Value: func(v *argonv1.Machine) output.Cell { return output.ProtectionCell(v.GetMeta()) }},
	output.Text("shares", func(v *argonv1.Machine) string {
		return workload.FormatShares(v.GetSpec().GetShares())
	}),
	output.Text("volumes", func(v *argonv1.Machine) string {
		return strings.Join(v.GetStatus().GetVolumeNames(), ", ")
	}),
	output.Text("system container", func(v *argonv1.Machine) string {
		switch c := v.GetSpec().GetContainer(); {
		case !c.GetSystem():
			return ""
		case c.GetOwnNetworkConfig():
			return "yes, with its own network configuration"
		}
		return "yes"
	}),
	output.Text("acceleration", func(v *argonv1.Machine) string {
		return record.FormatEnum(v.GetStatus().GetAcceleration())
	}),
	output.Text("architecture", func(v *argonv1.Machine) string {
		return record.FormatEnum(cmp.Or(v.GetSpec().GetModel().GetArchitecture(), record.X86))
	}),
	vmColumn("hypervisor", formatHypervisor),
	vmColumn("firmware", formatFirmware),
	vmColumn("hardware", func(s *argonv1.MachineSpec) string { return formatModel(s.GetModel()) }),
	output.Text("machine version", func(m *argonv1.Machine) string {
		return cmp.Or(m.GetSpec().GetMachineVersion(), record.MachineVersion(m.GetStatus().GetMachineType()))
	}),
	{Name: "system UUID", Value: func(v *argonv1.Machine) output.Cell {
		if !hardware.IsQEMUPC(v.GetSpec().GetModel()) || record.IsSystemContainer(v.GetSpec()) {
			return output.Plain("")
		}
		return output.Plain(v.GetStatus().GetSystemUuid())
	}},
	output.Text("networks", formatNetworks),
	output.Text("cloud-init", func(v *argonv1.Machine) string {
		return formatCloudInit(v.GetStatus().GetCloudInit())
	}),
	output.Text("hostname", func(v *argonv1.Machine) string {
		return v.GetStatus().GetGuest().GetHostname()
	}),
	output.Text("os", func(v *argonv1.Machine) string {
		return v.GetStatus().GetGuest().GetOs()
	}),
	output.Text("limits", func(v *argonv1.Machine) string {
		return formatLimits(v.GetSpec().GetLimits())
	}),
	output.Text("limits not applied", func(v *argonv1.Machine) string {
		return v.GetStatus().GetLimitsDetail()
	}),
	output.Text("cpuset", func(v *argonv1.Machine) string { return v.GetSpec().GetCpuset() }),
	{Name: "huge pages", Value: hugePagesCell},
	{Name: "host devices", Value: hostDevicesCell},
	output.Text("server labels", func(v *argonv1.Machine) string {
		return output.Labels(v.GetSpec().GetServerLabels())
	}),
	{Name: "start order", Value: startOrderCell},
	output.Text("on failure", func(v *argonv1.Machine) string {
		return record.FormatEnum(v.GetSpec().GetOnFailure())
	}),
	{Name: "protection", Value: protectionCell},
	{Name: "checkpoints", Value: func(m *argonv1.Machine) output.Cell {
		every := m.GetSpec().GetCheckpointInterval().AsDuration()
		if every == 0 {
			return output.Plain("")
		}
		return output.Plain(fmt.Sprintf("every %s, %d kept", output.Duration(every), m.GetSpec().GetCheckpointsKept()))
	}},
	output.Text("migration", lastMigration),
	{Name: "starts", Value: func(v *argonv1.Machine) output.Cell { return output.Number(v.GetStatus().GetStarts()) }},
	output.Text("changed", func(v *argonv1.Machine) string {
		return workload.FormatChange(v.GetMeta().GetLastChange())
	}),
	output.Text("revision", func(v *argonv1.Machine) string {
		return strconv.FormatInt(v.GetMeta().GetRevision(), 10)
	}),
	output.Text("created", func(v *argonv1.Machine) string {
		return output.Time(v.GetMeta().GetCreated())
	}),
	output.Text("id", func(v *argonv1.Machine) string { return v.GetMeta().GetId() }),
}

// vmColumn returns a column that is empty for a system container.
func vmColumn(name string, format func(*argonv1.MachineSpec) string) output.Column[*argonv1.Machine] {
	return output.Text(name, func(v *argonv1.Machine) string {
		if record.IsSystemContainer(v.GetSpec()) {
			return ""
		}
		return format(v.GetSpec())
	})
}

func formatNetworks(v *argonv1.Machine) string {
	var list []string
	for _, n := range v.GetSpec().GetNetworks() {
		words := []string{n.GetMac()}
		if n.GetNetworkId() != "" {
			words = append([]string{n.GetNetworkId()}, append(n.GetAddresses(), n.GetMac())...)
		}
		if options := network.FormatNICOptions(n); options != "" {
			words = append(words, options)
		}
		list = append(list, strings.Join(words, " "))
	}
	return strings.Join(list, ", ")
}

func formatCloudInit(b *argonv1.CloudInit) string {
	if b == nil {
		return ""
	}
	return fmt.Sprintf("user %s, %d SSH keys, revision %d", cmp.Or(b.GetUser(), "from the image"), len(b.GetSshKeys()), b.GetRevision())
}

func startCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:               "start NAME",
		Short:             "Start a machine and wait until it runs",
		Example:           "  argon machine start web\n  argon machine start web --no-wait\n  argon machine start web --boot once=cd",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	boot := cmd.Flags().String("boot", "",
		"boot from another device until the next reset, as `once=DEVICE`, where DEVICE is cd, floppy, network or disk")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		word, said := strings.CutPrefix(*boot, "once=")
		once, known := record.ParseEnum[argonv1.BootFrom](word)
		if !known || said != (word != "") {
			return command.Usagef(cmd, "invalid --boot %s (want once=cd, once=floppy, once=network or once=disk)", *boot)
		}
		if _, err := c.Machines.StartMachine(ctx, &argonv1.StartMachineRequest{Name: args[0], BootOnce: once}); err != nil {
			return err
		}
		return waitAndPrint(ctx, sess, c, args[0], wait, UntilRunning(), *f)
	})
	return cmd
}

func stopCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	var force bool
	cmd := &cobra.Command{
		Use:   "stop NAME",
		Short: "Stop a machine and wait until it has stopped",
		Long: `Presses the machine's power button and waits until it has shut down. The machine
is powered off after its stop timeout, or immediately with --force.`,
		Example:           "  argon machine stop web\n  argon machine stop web --force",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().BoolVar(&force, "force", false, "power the machine off immediately instead of shutting it down")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if _, err := c.Machines.StopMachine(ctx, &argonv1.StopMachineRequest{Name: args[0], Force: force}); err != nil {
			return err
		}
		return waitAndPrint(ctx, sess, c, args[0], wait, UntilStopped(), *f)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	var force, keepVolumes bool
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove machines and the disks that were created with them",
		Long: `Removes machines and the disks that were created with them, from an image or by
an import or a clone. Volumes that were created separately and attached with
--volume or later are kept and listed.

If snapshots or checkpoints would be lost, the command lists them and asks for
confirmation. Without a terminal it requires --yes.`,
		Example: `  argon machine rm web
  argon machine rm web --force          # even if it is running
  argon machine rm web --keep-volumes   # keep its disks`,
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.Names[*argonv1.Machine]),
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the machine even if it is running, powering it off immediately")
	cmd.Flags().BoolVar(&keepVolumes, "keep-volumes", false, "keep the machine's disks")
	yes.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "machine %s removed", func(name string) error {
			return confirm.Remove(ctx, sess, yes, "machine", name, func(accepted []string) error {
				res, err := session.CallWithProgress(ctx, sess, "removing machine "+name, c.Resources.DeleteResource,
					&argonv1.DeleteResourceRequest{
						Kind: "machine", Name: name, Force: force, KeepVolumes: keepVolumes,
						AcceptedLosses: accepted,
					})
				if kept := res.GetKeptVolumes(); err == nil && len(kept) > 0 {
					fmt.Fprintf(sess.Err, "kept separately created volume %s (argon volume rm)\n", strings.Join(kept, ", "))
				}
				return err
			})
		})
	})
	return cmd
}

func printMachine(sess *session.Session, f output.Format, v *argonv1.Machine) error {
	return output.PrintOne(sess.Out, f, v, Columns(sess))
}

// protectionCell describes the standby of a fault-tolerant machine.
func protectionCell(m *argonv1.Machine) output.Cell {
	switch p := m.GetStatus().GetProtection(); {
	case p == nil:
		return output.Plain("")
	case !p.GetProtected():
		return output.Cell{Text: "none: " + p.GetReason(), Color: output.Yellow}
	default:
		return output.Plain(fmt.Sprintf("standby on %s since %s; adds %v to each packet",
			p.GetStandby(), output.Time(p.GetSince()), p.GetAddedLatency().AsDuration()))
	}
}
