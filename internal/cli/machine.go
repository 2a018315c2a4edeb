package cli

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func (a *session) machineCommand() *cobra.Command {
	return group("machine", "Virtual machines",
		`  argon machine create web --image debian --disk 10GiB --memory 1GiB --publish 8080:80
  argon machine ls
  argon machine console web`,
		a.machineCreateCommand(), a.machineRunCommand(), a.machineListCommand(), a.machineShowCommand(),
		a.machineStartCommand(), a.machineStopCommand(), a.machineSnapshotCommand(), a.machineRemoveCommand(), a.machineMigrateCommand(), a.machineConsoleCommand(),
		a.machineCheckpointCommand(), a.machineSuspendCommand(), a.machineResumeCommand(), a.machineCloneCommand(),
		a.machineFirstBootCommand(), a.machineNetworkCommand(), a.machineVNCCommand(), a.machineScreenshotCommand(), a.machineSetCommand(),
		a.machineResetCommand(), a.machineRestartCommand(), a.machineRenameCommand(), a.machineCopyCommand(),
		a.machineImportCommand(), a.machineExportCommand(), a.profileCommand(), a.cdCommand(), a.floppyCommand(), a.machineDiskCommand())
}

func (a *session) machineListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List the machines",
		Example: `  argon machine ls
  argon machine ls --on s2 --state running --label team=shop
  argon machine ls -o json | jq -r '.[] | [.machine.meta.name, .serverName] | @tsv'`,
		Args: noArgs,
	}
	f := addFormat(cmd)
	req := &argonv1.ListMachinesRequest{}
	addPrefix(cmd, &req.NamePrefix)
	a.addOn(cmd, &req.Server, "only those that are placed on this `SERVER`")
	addWords(cmd, &req.States, "state", "in this `STATE`")
	addLabels(cmd, &req.Labels)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.Machines.ListMachines, req, (*argonv1.ListMachinesResponse).GetMachines))
		if err != nil {
			return err
		}
		return printList(a, *f, list, a.machineColumns())
	})
	return cmd
}

func (a *session) machineShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show one machine",
		Example:           "  argon machine show web",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(machineNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Machines.GetMachine, &argonv1.GetMachineRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return showOne(a, *f, res.GetMachine(), a.machineColumns(), machineDetails)
	})
	return cmd
}

func (a *session) machineColumns() []column[*argonv1.MachineView] {
	type view = *argonv1.MachineView
	return []column[view]{
		{"name", func(v view) cell { return plain(v.GetMachine().GetMeta().GetName()) }},
		{"state", func(v view) cell { return machineState(v.GetMachine()) }},
		{"server", func(v view) cell { return plain(v.GetServerName()) }},
		{"cpus", func(v view) cell {
			return inForce(v, (*argonv1.Hardware).GetCpus, v.GetMachine().GetSpec().GetCpus(), formatNumber)
		}},
		{"memory", func(v view) cell {
			return inForce(v, (*argonv1.Hardware).GetMemoryBytes, v.GetMachine().GetSpec().GetMemoryBytes(), formatBytes)
		}},
		{"ports", func(v view) cell { return plain(formatPorts(v.GetMachine().GetSpec().GetPorts())) }},
		{"addresses", func(v view) cell {
			return plain(strings.Join(addressesOf(v.GetMachine()), ","))
		}},
		{"for", func(v view) cell { return plain(formatAge(a.now(), v.GetMachine().GetStatus().GetSince())) }},
		{"reason", func(v view) cell { return plain(v.GetMachine().GetStatus().GetReason()) }},
	}
}

// activeHardware shows what a machine has, and what it gets when it starts next if that is
// something else.
func inForce[T comparable](v *argonv1.MachineView, of func(*argonv1.Hardware) T, wanted T, show func(T) string) cell {
	has := v.GetMachine().GetAssignment().GetActiveHardware()
	if len(v.GetPendingRestart()) == 0 || has == nil || of(has) == wanted {
		return plain(show(wanted))
	}
	return cell{show(of(has)) + ", then " + show(wanted), yellow}
}

func formatNumber(n uint32) string { return strconv.FormatUint(uint64(n), 10) }

// machineDetails are shown of a single machine only.
var machineDetails = []column[*argonv1.MachineView]{
	{"wanted", func(v *argonv1.MachineView) cell {
		return plain(record.Word(v.GetMachine().GetRun().GetDesired()))
	}},
	{"busy", func(v *argonv1.MachineView) cell {
		if v.CpuPercent == nil {
			return plain("")
		}
		return plain(fmt.Sprintf("%d %% of a CPU lately", v.GetCpuPercent()))
	}},
	{"at next start", func(v *argonv1.MachineView) cell { return cell{strings.Join(v.GetPendingRestart(), "; "), yellow} }},
	{"changing", func(v *argonv1.MachineView) cell { return cell{strings.Join(v.GetPendingHotplug(), "; "), yellow} }},
	{"not changed", func(v *argonv1.MachineView) cell {
		return cell{v.GetMachine().GetStatus().GetDevicesDetail(), yellow}
	}},
	{"closed ports", func(v *argonv1.MachineView) cell { return cell{strings.Join(v.GetClosedPorts(), "; "), yellow} }},
	{"labels", func(v *argonv1.MachineView) cell { return plain(formatLabels(v.GetMachine().GetMeta().GetLabels())) }},
	{"protected", func(v *argonv1.MachineView) cell { return protectionCell(v.GetMachine().GetMeta()) }},
	{"volumes", func(v *argonv1.MachineView) cell { return plain(strings.Join(v.GetVolumeNames(), ", ")) }},
	{"acceleration", func(v *argonv1.MachineView) cell {
		return plain(record.Word(v.GetMachine().GetStatus().GetAcceleration()))
	}},
	{"firmware", func(v *argonv1.MachineView) cell {
		return plain(record.Word(v.GetMachine().GetSpec().GetFirmware()))
	}},
	{"hardware", func(v *argonv1.MachineView) cell { return plain(formatModel(v.GetMachine().GetSpec().GetModel())) }},
	{"networks", func(v *argonv1.MachineView) cell {
		return plain(formatNetworks(v))
	}},
	{"first boot", func(v *argonv1.MachineView) cell {
		return plain(formatFirstBoot(v.GetMachine().GetSpec().GetCloudInit()))
	}},
	{"hostname", func(v *argonv1.MachineView) cell { return plain(v.GetMachine().GetStatus().GetGuest().GetHostname()) }},
	{"os", func(v *argonv1.MachineView) cell { return plain(v.GetMachine().GetStatus().GetGuest().GetOs()) }},
	{"limits", func(v *argonv1.MachineView) cell { return plain(formatLimits(v.GetMachine().GetSpec().GetLimits())) }},
	{"not as wanted", func(v *argonv1.MachineView) cell { return plain(v.GetMachine().GetStatus().GetLimitsDetail()) }},
	{"on loss", func(v *argonv1.MachineView) cell {
		return plain(record.Word(v.GetMachine().GetSpec().GetOnLoss()))
	}},
	{"checkpoints", func(v *argonv1.MachineView) cell {
		m := v.GetMachine()
		every := m.GetSpec().GetCheckpointInterval().AsDuration()
		if every == 0 {
			return plain("")
		}
		return plain(fmt.Sprintf("every %s, %d kept", formatDuration(every), m.GetSpec().GetCheckpointsKept()))
	}},
	{"migration", func(v *argonv1.MachineView) cell { return plain(lastMigration(v.GetMachine())) }},
	{"starts", func(v *argonv1.MachineView) cell { return number(v.GetMachine().GetStatus().GetStarts()) }},
	{"changed", func(v *argonv1.MachineView) cell {
		return plain(formatChange(v.GetMachine().GetMeta().GetLastChange()))
	}},
	{"revision", func(v *argonv1.MachineView) cell {
		return plain(strconv.FormatInt(v.GetMachine().GetMeta().GetRevision(), 10))
	}},
	{"created", func(v *argonv1.MachineView) cell { return plain(formatTime(v.GetMachine().GetMeta().GetCreated())) }},
	{"id", func(v *argonv1.MachineView) cell { return plain(v.GetMachine().GetMeta().GetId()) }},
}

// formatChange says who changed a record last, and when.
func formatChange(c *argonv1.Change) string {
	if c == nil {
		return ""
	}
	return formatTime(c.GetTime()) + " by " + c.GetBy()
}

// addressesOf are a machine's own in its networks, then others that its guest speaks of.
func addressesOf(m *argonv1.Machine) []string {
	var list []string
	for _, n := range m.GetSpec().GetNetworks() {
		list = append(list, n.GetAddresses()...)
	}
	for _, a := range m.GetStatus().GetGuest().GetAddresses() {
		if !slices.Contains(list, a) {
			list = append(list, a)
		}
	}
	return list
}

func formatNetworks(v *argonv1.MachineView) string {
	var list []string
	for i, n := range v.GetMachine().GetSpec().GetNetworks() {
		words := []string{n.GetMac()}
		if names := v.GetNetworkNames(); i < len(names) && names[i] != "" {
			words = append([]string{names[i]}, append(n.GetAddresses(), n.GetMac())...)
		}
		list = append(list, strings.Join(words, " "))
	}
	return strings.Join(list, ", ")
}

func formatFirstBoot(b *argonv1.CloudInit) string {
	if b == nil {
		return ""
	}
	return fmt.Sprintf("user %s, %d SSH keys, revision %d", firstOf(b.GetUser(), "of the image"), len(b.GetSshKeys()), b.GetRevision())
}

func machineState(m *argonv1.Machine) cell {
	state := m.GetStatus().GetState()
	c := plain(record.Word(state))
	switch state {
	case argonv1.MachineState_MACHINE_STATE_RUNNING:
		c.color = green
	case argonv1.MachineState_MACHINE_STATE_FAILED:
		c.color = red
	case argonv1.MachineState_MACHINE_STATE_PENDING, argonv1.MachineState_MACHINE_STATE_PAUSED:
		c.color = yellow
	}
	return c
}

func formatPorts(ports []*argonv1.PublishedPort) string {
	list := make([]string, len(ports))
	for i, p := range ports {
		list[i] = fmt.Sprintf("%d:%s", p.GetClusterPort(), record.PortWord(p.GetGuestPort(), p.GetUdp()))
	}
	return strings.Join(list, ",")
}

func (a *session) machineStartCommand() *cobra.Command {
	var wait waitFlags
	cmd := &cobra.Command{
		Use:               "start NAME",
		Short:             "Start a machine and wait until it runs",
		Example:           "  argon machine start web\n  argon machine start web --no-wait\n  argon machine start web --boot once=cd",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(machineNames),
	}
	f := addFormat(cmd)
	wait.add(cmd)
	boot := cmd.Flags().String("boot", "", "`once=WHAT`: boot from cd, floppy, network or disk until it resets")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		word, said := strings.CutPrefix(*boot, "once=")
		once, known := record.FromWord[argonv1.BootFrom](word)
		if !known || said != (word != "") {
			return usage(cmd, "--boot %s: give once=cd, once=floppy, once=network or once=disk", *boot)
		}
		if _, err := client.Call(ctx, c.Machines.StartMachine, &argonv1.StartMachineRequest{Name: args[0], BootOnce: once}); err != nil {
			return err
		}
		return a.waitAndPrint(ctx, c, args[0], wait, toRun(), *f)
	})
	return cmd
}

func (a *session) machineStopCommand() *cobra.Command {
	var wait waitFlags
	var force bool
	cmd := &cobra.Command{
		Use:   "stop NAME",
		Short: "Stop a machine and wait until it stands",
		Long: `Presses the machine's power button and waits until it has shut down; after its
stop timeout, or at once with --force, it is ended without asking.`,
		Example:           "  argon machine stop web\n  argon machine stop web --force",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(machineNames),
	}
	f := addFormat(cmd)
	wait.add(cmd)
	cmd.Flags().BoolVar(&force, "force", false, "end it at once, as a power cut would")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		if _, err := client.Call(ctx, c.Machines.StopMachine, &argonv1.StopMachineRequest{Name: args[0], Force: force}); err != nil {
			return err
		}
		return a.waitAndPrint(ctx, c, args[0], wait, toStand(), *f)
	})
	return cmd
}

func (a *session) machineRemoveCommand() *cobra.Command {
	req := argonv1.RemoveMachineRequest{}
	var confirm confirmFlag
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove machines with the disks that were made with them",
		Long: `Removes machines, with the disks that were made with them: from an image, by
an import, a clone or a copy. Volumes that were made apart and given with
--volume or attached later stay, and are named.

If snapshots or checkpoints would be lost, it lists them and asks for
confirmation. Without a terminal it needs --yes.`,
		Example: `  argon machine rm web
  argon machine rm web --force          # although it runs
  argon machine rm web --keep-volumes   # its disks stay`,
		Args:              takesSome("NAME"),
		ValidArgsFunction: a.completeEach(machineNames),
	}
	cmd.Flags().BoolVar(&req.Force, "force", false, "also when it runs: end it at once")
	cmd.Flags().BoolVar(&req.KeepVolumes, "keep-volumes", false, "keep its disks")
	confirm.add(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.forEach(args, "machine %s removed", func(name string) error {
			return a.removeConfirmed(ctx, confirm, "machine", name, func(accepted []string) error {
				res, err := waiting(ctx, a, "removing machine "+name, c.Machines.RemoveMachine, &argonv1.RemoveMachineRequest{
					Name: name, Force: req.GetForce(), KeepVolumes: req.GetKeepVolumes(), AcceptedLosses: accepted,
				})
				if kept := res.GetKeptVolumes(); err == nil && len(kept) > 0 {
					fmt.Fprintf(a.err, "made apart, and kept: volume %s (argon volume rm)\n", strings.Join(kept, ", "))
				}
				return err
			})
		})
	})
	return cmd
}

func (a *session) printMachine(f format, v *argonv1.MachineView) error {
	return printOne(a, f, v, a.machineColumns())
}
