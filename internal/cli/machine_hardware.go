package cli

import (
	"errors"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file: the hardware that guests find.

// modelFlags say what it is, by a profile and singly.
type modelFlags struct {
	profile string
	singly  []modelFlag
}

// modelFlag is one for a field of a model.
type modelFlag struct {
	flag, path, usage string
	known             []string
	value             string
	put               func(m *argonv1.Model, word string) error
}

func newModelFlag[E protoreflect.Enum](flag, field, usage string, put func(*argonv1.Model, E)) modelFlag {
	known := words[E]{}.known()
	return modelFlag{flag: flag, path: "model." + field, usage: usage, known: known, put: func(m *argonv1.Model, word string) error {
		e, err := fromWord[E](word, english.WordSeries(known, "or"))
		put(m, e)
		return err
	}}
}

func (h *modelFlags) add(cmd *cobra.Command) {
	h.singly = []modelFlag{
		newModelFlag("chipset", "chipset", "its board", func(m *argonv1.Model, e argonv1.Chipset) { m.Chipset = e }),
		newModelFlag("disk-bus", "disk_bus", "what its disks are on", func(m *argonv1.Model, e argonv1.DiskBus) { m.DiskBus = e }),
		newModelFlag("iothreads", "iothreads", "a thread for each virtio disk", func(m *argonv1.Model, e argonv1.Iothreads) { m.Iothreads = e }),
		newModelFlag("nic", "nic", "its network cards", func(m *argonv1.Model, e argonv1.NicModel) { m.Nic = e }),
		newModelFlag("pointer", "pointer", "its mouse", func(m *argonv1.Model, e argonv1.Pointer) { m.Pointer = e }),
		newModelFlag("keyboard", "keyboard", "its keyboard", func(m *argonv1.Model, e argonv1.Keyboard) { m.Keyboard = e }),
		newModelFlag("screen", "screen", "what its screen is on", func(m *argonv1.Model, e argonv1.VideoModel) { m.Screen = e }),
		newModelFlag("tpm", "tpm", "a TPM 2.0", func(m *argonv1.Model, e argonv1.Tpm) { m.Tpm = e }),
		newModelFlag("secure-boot", "secure_boot", "UEFI that starts only what is signed", func(m *argonv1.Model, e argonv1.SecureBoot) { m.SecureBoot = e }),
		newModelFlag("clock", "clock", "what its clock shows", func(m *argonv1.Model, e argonv1.Clock) { m.Clock = e }),
		newModelFlag("boot-from", "boot", "what it tries first", func(m *argonv1.Model, e argonv1.BootFrom) { m.Boot = e }),
	}
	flags := cmd.Flags()
	flags.StringVar(&h.profile, "hardware", "", "what the guest finds, for what it is: `PROFILE`; see `argon machine profile ls` (default: virtio)")
	for i := range h.singly {
		one := &h.singly[i]
		flags.StringVar(&one.value, one.flag, "", one.usage+": "+strings.Join(one.known, ", ")+" (default: the profile's)")
		completeWords(cmd, one.flag, one.known...)
	}
	var names []string
	for _, p := range hardware.Profiles() {
		names = append(names, p.Name)
	}
	completeWords(cmd, "hardware", names...)
}

func (h *modelFlags) fields() []specField {
	fields := []specField{{"hardware", "model.profile", func(m *argonv1.MachineSpec) error { m.Model.Profile = h.profile; return nil }}}
	for _, one := range h.singly {
		fields = append(fields, specField{one.flag, one.path, func(m *argonv1.MachineSpec) error { return one.put(m.GetModel(), one.value) }})
	}
	return fields
}

// formatModel says a machine's hardware in a line.
func formatModel(m *argonv1.Model) string {
	whole := hardware.Of(m)
	parts := []string{record.Word(whole.GetChipset()), "disks on " + record.Word(whole.GetDiskBus()), "card " + record.Word(whole.GetNic())}
	if hardware.Iothreads(m) {
		parts = append(parts, "iothreads")
	}
	if hardware.TPM(m) {
		parts = append(parts, "TPM")
	}
	if hardware.SecureBoot(m) {
		parts = append(parts, "Secure Boot")
	}
	if whole.GetBoot() != argonv1.BootFrom_BOOT_FROM_DISK {
		parts = append(parts, "boots from "+record.Word(whole.GetBoot()))
	}
	return whole.GetProfile() + ": " + strings.Join(parts, ", ")
}

func (a *session) profileCommand() *cobra.Command {
	return group("profile", "Hardware for what people bring", "  argon machine profile ls\n  argon machine profile show legacy", a.profileListCommand(), a.profileShowCommand())
}

func (a *session) profileListCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the profiles", Args: noArgs, Example: "  argon machine profile ls"}
	f := addFormat(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		if *f == formatTable {
			return writeTable(sheetOf(a.out), hardware.Profiles(), profileColumns)
		}
		var models []*argonv1.Model
		for _, p := range hardware.Profiles() {
			models = append(models, hardware.Of(&argonv1.Model{Profile: p.Name}))
		}
		return printList(a, *f, models, nil)
	}
	return cmd
}

var profileColumns = []column[hardware.Profile]{
	{"name", func(p hardware.Profile) cell { return plain(p.Name) }},
	{"for", func(p hardware.Profile) cell { return plain(p.For) }},
}

func (a *session) profileShowCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "show NAME", Short: "Show what is in a profile, and why", Args: takes("NAME"), Example: "  argon machine profile show legacy"}
	f := addFormat(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		p, ok := hardware.Named(args[0])
		if !ok {
			return errors.New("there is no profile " + args[0] + ": see `argon machine profile ls`")
		}
		if *f == formatTable {
			return writeTable(sheetOf(a.out), p.Lines, lineColumns)
		}
		return printData(a, *f, hardware.Of(&argonv1.Model{Profile: p.Name}))
	}
	return cmd
}

var lineColumns = []column[hardware.Line]{
	{"what", func(l hardware.Line) cell { return plain(strings.ReplaceAll(l.Field(), "_", " ")) }},
	{"is", func(l hardware.Line) cell { return plain(l.Word()) }},
	{"why", func(l hardware.Line) cell { return plain(l.Why) }},
}
