// Package hardware has the usual hardware that guests find, by names for what people bring.
//
// What lives here: the table of profiles, what a machine's model comes to, and what fits together: functions
// on values. What must not: how a hypervisor makes it (internal/hypervisor).
package hardware

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Profile is the hardware for a kind of guests. What it says stays as it is once it was released: guests do
// not like it when their hardware changes.
type Profile struct {
	Name string
	// For says in one line for whom it is.
	For string
	// Lines are what is other than in the first profile.
	Lines []Line
}

// Line is a value of one of a model's fields, which its type tells, and why the guests need it.
type Line struct {
	Value protoreflect.Enum
	Why   string
}

// Usual is the profile of machines that say nothing.
const Usual = "virtio"

const (
	pc      = argonv1.Chipset_CHIPSET_PC
	q35     = argonv1.Chipset_CHIPSET_Q35
	virtio  = argonv1.DiskBus_DISK_BUS_VIRTIO
	scsi    = argonv1.DiskBus_DISK_BUS_SCSI
	nvme    = argonv1.DiskBus_DISK_BUS_NVME
	sata    = argonv1.DiskBus_DISK_BUS_SATA
	ide     = argonv1.DiskBus_DISK_BUS_IDE
	e1000e  = argonv1.NicModel_NIC_MODEL_E1000E
	e1000   = argonv1.NicModel_NIC_MODEL_E1000
	rtl8139 = argonv1.NicModel_NIC_MODEL_RTL8139
	pcnet   = argonv1.NicModel_NIC_MODEL_PCNET
	usb     = argonv1.Pointer_POINTER_USB
	ps2     = argonv1.Pointer_POINTER_PS2
	cirrus  = argonv1.VideoModel_VIDEO_MODEL_CIRRUS
	tpm     = argonv1.Tpm_TPM_ON
	secure  = argonv1.SecureBoot_SECURE_BOOT_ON
	local   = argonv1.Clock_CLOCK_LOCAL
)

// Profiles are all of them.
func Profiles() []Profile {
	return []Profile{
		{Usual, "Linux since 2.6.25, and others that have drivers for virtual machines", []Line{
			{pc, "starts quickest, and takes disks and cards while it runs"},
			{virtio, "the fastest"},
			{argonv1.NicModel_NIC_MODEL_VIRTIO, "the fastest"},
			{argonv1.Pointer_POINTER_VIRTIO, "is where the viewer's is"},
			{argonv1.Clock_CLOCK_UTC, "what all but Windows and DOS expect"},
			{argonv1.BootFrom_BOOT_FROM_DISK, "a CD comes next: that installs onto an empty disk"},
			{argonv1.VideoModel_VIDEO_MODEL_VGA, "every system has it"},
			{argonv1.Keyboard_KEYBOARD_PS2, "every system has it"},
			{argonv1.Tpm_TPM_OFF, "few need one"},
			{argonv1.SecureBoot_SECURE_BOOT_OFF, "not all are signed"},
			{argonv1.Iothreads_IOTHREADS_OFF, "with them it stands still while a disk grows"},
		}},
		{"modern", "systems since about 2008 without drivers for virtual machines", []Line{
			{q35, "PCI Express, as they expect"},
			{sata, "they all have AHCI"},
			{e1000e, "an Intel 82574L, which they all know"},
			{usb, "is where the viewer's is"},
		}},
		{"legacy", "nearly everything since 1998", []Line{
			{ide, "every system has it"},
			{e1000, "an Intel 82540EM, known since 2002"},
			{ps2, "every system has it"},
		}},
		{"old-linux", "Linux 2.2 and 2.4", []Line{
			{ide, "SATA and virtio came later"},
			{rtl8139, "in their kernels since 2.2"},
			{ps2, "USB is a module that may be missing"},
			{cirrus, "XFree86 3 has a driver for it"},
		}},
		{"windows-11", "Windows 11, and Server 2025", []Line{
			{q35, "Secure Boot needs it"},
			{sata, "its setup has no driver for virtio"},
			{e1000e, "its driver comes with Windows"},
			{usb, "is where the viewer's is"},
			{local, "Windows keeps local time in the clock"},
			{tpm, "its setup insists, and BitLocker keeps its key there"},
			{secure, "its setup insists"},
		}},
		{"windows", "Windows 7 to 10, and Server 2008 R2 to 2022, as installed elsewhere", []Line{
			{q35, "PCI Express, as they expect"},
			{sata, "its driver starts at boot, and one for virtio does not"},
			{e1000e, "its driver comes with Windows"},
			{usb, "is where the viewer's is"},
			{local, "Windows keeps local time in the clock"},
		}},
		{"windows-2008", "Windows 2000 to Server 2008", []Line{
			{ide, "AHCI has no driver there, or one that does not start"},
			{e1000, "its driver comes with Windows, or from Intel"},
			{usb, "is where the viewer's is"},
			{local, "Windows keeps local time in the clock"},
		}},
		{"solaris-10-x86", "Solaris 10 and OpenSolaris", []Line{
			{ide, "its driver for AHCI misses some of these disks"},
			{e1000, "e1000g"},
			{ps2, "every release has it"},
		}},
		{"freebsd", "FreeBSD since 9", []Line{{usb, "it has no driver for the virtio one"}}},
		{"netbsd", "NetBSD since 7", []Line{{usb, "it has no driver for the virtio one"}}},
		{"openbsd", "OpenBSD since 5.3", []Line{{usb, "it has no driver for the virtio one"}}},
		{"sco-openserver", "SCO OpenServer 5 and UnixWare 7", []Line{
			{ide, "wd, which is in every kernel there"},
			{pcnet, "an AMD PCnet, whose driver came with the system"},
			{ps2, "they know no other"},
			{local, "their setup asks for local time"},
		}},
	}
}

// Named is the profile of a name; empty: the usual one.
func Named(name string) (Profile, bool) {
	all := Profiles()
	if name == "" {
		return all[0], true
	}
	i := slices.IndexFunc(all, func(p Profile) bool { return p.Name == name })
	if i < 0 {
		return Profile{}, false
	}
	return all[i], true
}

// Of is a machine's model with all that it leaves open. One of a profile that this program does not know
// comes to the usual one.
func Of(m *argonv1.Model) *argonv1.Model {
	whole := &argonv1.Model{Profile: Usual}
	if m != nil {
		whole = proto.CloneOf(m)
		whole.Profile = cmp.Or(m.GetProfile(), Usual)
	}
	if m.GetSecureBoot() == secure {
		put(whole, q35)
	}
	p, _ := Named(m.GetProfile())
	for _, l := range append(p.Lines, Profiles()[0].Lines...) {
		put(whole, l.Value)
	}
	return whole
}

// put says what a field is to be, if nothing has said it.
func put(m *argonv1.Model, value protoreflect.Enum) {
	r := m.ProtoReflect()
	if f := field(value); !r.Has(f) {
		r.Set(f, protoreflect.ValueOfEnum(value.Number()))
	}
}

// field is the one that an enum is of.
func field(value protoreflect.Enum) protoreflect.FieldDescriptor {
	fields := (&argonv1.Model{}).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Enum() != nil && f.Enum().FullName() == value.Descriptor().FullName() {
			return f
		}
	}
	panic(fmt.Sprintf("%s is of no model", value.Descriptor().FullName())) // a profile that was never tested
}

// Field is what a line is about, in a word.
func (l Line) Field() string { return string(field(l.Value).Name()) }

// Word is the line's value as people write it.
func (l Line) Word() string { return record.Word(l.Value) }

// Check says why there can be no such model; nil: there can.
func Check(m *argonv1.Model) error {
	if _, ok := Named(m.GetProfile()); !ok {
		return fmt.Errorf("hardware %q is not known: see `argon machine profile ls`", m.GetProfile())
	}
	if SecureBoot(m) && Of(m).GetChipset() != q35 {
		return errors.New("only the chipset q35 protects the keys of Secure Boot: use that one")
	}
	if Iothreads(m) && Plain(m) {
		return errors.New("only disks on virtio have iothreads: use --disk-bus virtio, or --iothreads off")
	}
	if whole := Of(m); whole.GetChipset() == q35 && whole.GetDiskBus() == ide {
		return fmt.Errorf("the chipset q35 has no IDE: use sata, or the chipset pc")
	}
	return nil
}

// Places is how many disks fit on a machine's bus.
func Places(m *argonv1.Model) int {
	switch whole := Of(m); whole.GetDiskBus() {
	case ide:
		return 3 // the fourth place is the CD drive's
	case sata:
		return 5
	case scsi:
		return 7
	}
	return hypervisor.MaxDisks
}

// Plugs reports whether a machine takes disks while it runs.
func Plugs(m *argonv1.Model) bool {
	whole := Of(m)
	return whole.GetChipset() == pc && whole.GetDiskBus() != ide && whole.GetDiskBus() != sata
}

// Moves reports whether a guest with this hardware can be moved, and saved, while it runs: QEMU can't say
// what is in an NVMe controller.
func Moves(m *argonv1.Model) bool { return Of(m).GetDiskBus() != nvme }
