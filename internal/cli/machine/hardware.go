package machine

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file implements the flags and commands for virtual hardware.

// modelFlags holds the flags that select a hardware profile and override its individual fields.
type modelFlags struct {
	profile, cpuType, uuid string
	overrides              []modelFlag
}

// modelFlag is the flag for one field of a machine's virtual hardware configuration.
type modelFlag struct {
	flag, path, usage string
	known             []string
	value             string
	put               func(m *argonv1.Model, word string) error
}

func newModelFlag[E protoreflect.Enum](flag, field, usage string, put func(*argonv1.Model, E)) modelFlag {
	known := cliflag.Enum[E]{}.Known()
	return modelFlag{flag: flag, path: "model." + field, usage: usage, known: known, put: func(m *argonv1.Model, word string) error {
		e, err := cliflag.ParseEnum[E](word, english.WordSeries(known, "or"))
		put(m, e)
		return err
	}}
}

func (h *modelFlags) add(cmd *cobra.Command) {
	h.overrides = []modelFlag{
		newModelFlag("chipset", "chipset", "chipset", func(m *argonv1.Model, e argonv1.Chipset) { m.Chipset = e }),
		newModelFlag("disk-bus", "disk_bus", "disk bus", func(m *argonv1.Model, e argonv1.DiskBus) { m.DiskBus = e }),
		newModelFlag("iothreads", "iothreads", "use a dedicated I/O thread for each virtio disk",
			func(m *argonv1.Model, e argonv1.Iothreads) { m.Iothreads = e }),
		newModelFlag("nic", "nic", "NIC model", func(m *argonv1.Model, e argonv1.NicModel) { m.Nic = e }),
		newModelFlag("pointer", "pointer", "pointing device", func(m *argonv1.Model, e argonv1.Pointer) { m.Pointer = e }),
		newModelFlag("keyboard", "keyboard", "keyboard type", func(m *argonv1.Model, e argonv1.Keyboard) { m.Keyboard = e }),
		newModelFlag("screen", "screen", "video adapter", func(m *argonv1.Model, e argonv1.VideoModel) { m.Screen = e }),
		newModelFlag("tpm", "tpm", "TPM 2.0 device", func(m *argonv1.Model, e argonv1.Tpm) { m.Tpm = e }),
		newModelFlag("secure-boot", "secure_boot", "UEFI Secure Boot", func(m *argonv1.Model, e argonv1.SecureBoot) { m.SecureBoot = e }),
		newModelFlag("watchdog", "watchdog", "action when the guest panics or its watchdog expires",
			func(m *argonv1.Model, e argonv1.Watchdog) { m.Watchdog = e }),
		newModelFlag("hyper-v", "hyper_v", "Hyper-V enlightenments under KVM",
			func(m *argonv1.Model, e argonv1.HyperV) { m.HyperV = e }),
		newModelFlag("clock", "clock", "time base of the hardware clock", func(m *argonv1.Model, e argonv1.Clock) { m.Clock = e }),
		newModelFlag("boot-from", "boot", "first boot device", func(m *argonv1.Model, e argonv1.BootFrom) { m.Boot = e }),
	}
	flags := cmd.Flags()
	flags.StringVar(&h.profile, "hardware", "", "virtual hardware `PROFILE`; see `argon machine profile ls` (default: virtio)")
	flags.StringVar(&h.cpuType, "cpu-type", "",
		"vCPU `TYPE`, which requires KVM: v1 to v4, host, host-nested or a named model (default, or if empty: the cluster's)")
	completion.Words(cmd, "cpu-type", record.CPUTypes()...)
	flags.StringVar(&h.uuid, "system-uuid", "", "SMBIOS system `UUID` (default: derived from the machine's ID)")
	for i := range h.overrides {
		one := &h.overrides[i]
		flags.StringVar(&one.value, one.flag, "", one.usage+": "+strings.Join(one.known, ", ")+" (default: follows from --hardware)")
		completion.Words(cmd, one.flag, one.known...)
	}
	var names []string
	for _, p := range hardware.Profiles() {
		names = append(names, p.Name)
	}
	completion.Words(cmd, "hardware", names...)
}

func (h *modelFlags) fields() []specField {
	fields := []specField{
		{"hardware", "model.profile", put(func(m *argonv1.MachineSpec) { m.Model.Profile = h.profile })},
		{"cpu-type", "model.cpu_type", put(func(m *argonv1.MachineSpec) { m.Model.CpuType = h.cpuType })},
		{"system-uuid", "system_uuid", put(func(m *argonv1.MachineSpec) { m.SystemUuid = h.uuid })},
	}
	for _, one := range h.overrides {
		fields = append(fields, specField{
			one.flag, one.path, func(m *argonv1.MachineSpec) error { return one.put(m.GetModel(), one.value) },
		})
	}
	return fields
}

// formatModel summarizes a machine's hardware in one line.
func formatModel(m *argonv1.Model) string {
	if board := hardware.BoardOf(m.GetArchitecture()); !board.IsPC() {
		return fmt.Sprintf("%s: disks on %s, NIC %s", record.FormatEnum(board.Architecture), hardware.Bus(m), cmp.Or(board.NIC, "virtio"))
	}
	if m.GetHypervisor() == argonv1.Hypervisor_HYPERVISOR_XEN {
		return "Xen disks and NICs"
	}
	whole := hardware.Resolve(m)
	parts := []string{
		record.FormatEnum(whole.GetChipset()), "disks on " + record.FormatEnum(whole.GetDiskBus()),
		"NIC " + record.FormatEnum(whole.GetNic()),
	}
	if hardware.Iothreads(m) {
		parts = append(parts, "iothreads")
	}
	if m.GetCpuType() != "" {
		parts = append(parts, "CPU "+m.GetCpuType())
	}
	if m.GetWatchdog() != argonv1.Watchdog_WATCHDOG_UNSPECIFIED {
		parts = append(parts, "watchdog "+record.FormatEnum(m.GetWatchdog()))
	}
	if hardware.TPM(m) {
		parts = append(parts, "TPM")
	}
	if hardware.SecureBoot(m) {
		parts = append(parts, "Secure Boot")
	}
	if whole.GetBoot() != argonv1.BootFrom_BOOT_FROM_DISK {
		parts = append(parts, "boots from "+record.FormatEnum(whole.GetBoot()))
	}
	return whole.GetProfile() + ": " + strings.Join(parts, ", ")
}

func profileCommand(sess *session.Session) *cobra.Command {
	return command.Group("profile", "Show the virtual hardware profiles",
		"  argon machine profile ls\n  argon machine profile show legacy", profileListCommand(sess),
		profileShowCommand(sess))
}

func profileListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List hardware profiles", Args: command.NoArgs, Example: "  argon machine profile ls"}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		if *f == output.Table {
			return output.WriteTable(output.NewSheet(sess.Out), hardware.Profiles(), profileColumns)
		}
		var models []*argonv1.Model
		for _, p := range hardware.Profiles() {
			models = append(models, hardware.Resolve(&argonv1.Model{Profile: p.Name}))
		}
		return output.PrintList(sess.Out, *f, models, nil)
	}
	return cmd
}

var profileColumns = []output.Column[hardware.Profile]{
	output.Text("name", func(p hardware.Profile) string { return p.Name }),
	output.Text("description", func(p hardware.Profile) string { return p.For }),
}

func profileShowCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show and explain the settings of a hardware profile", Args: command.Takes("NAME"),
		Example: "  argon machine profile show legacy",
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		p, ok := hardware.LookupProfile(args[0])
		if !ok {
			return errors.New("unknown profile " + args[0] + ": see `argon machine profile ls`")
		}
		if *f == output.Table {
			return output.WriteTable(output.NewSheet(sess.Out), p.Settings, lineColumns)
		}
		return output.PrintData(sess.Out, *f, hardware.Resolve(&argonv1.Model{Profile: p.Name}))
	}
	return cmd
}

var lineColumns = []output.Column[hardware.Setting]{
	output.Text("setting", func(l hardware.Setting) string { return strings.ReplaceAll(l.Field(), "_", " ") }),
	output.Text("value", func(l hardware.Setting) string { return l.Word() }),
	output.Text("reason", func(l hardware.Setting) string { return l.Why }),
}
