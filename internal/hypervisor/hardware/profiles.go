// Package hardware defines named virtual hardware profiles for common guest operating systems.
//
// It contains the tables of profiles and architectures, and pure functions that resolve and validate
// a machine's hardware model and choose its hypervisor. Creating the devices is the job of the drivers
// under internal/hypervisor.
package hardware

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Profile is the virtual hardware for a class of guests. A released profile must not change,
// because guests can break when their hardware changes.
type Profile struct {
	Name string
	// For is a one-line description of the guests that the profile suits.
	For string
	// Settings lists the differences from the default profile.
	Settings []Setting
}

// Setting is a value for one field of the hardware model, together with the reason why guests need
// that value. Each field has its own enum type, so the value's type identifies the field.
type Setting struct {
	Value protoreflect.Enum
	Why   string
}

// DefaultProfile is the profile of machines that do not specify one.
const DefaultProfile = "virtio"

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
	hyperV  = argonv1.HyperV_HYPER_V_ON

	noWatchdog = argonv1.Watchdog_WATCHDOG_OFF
)

// Profiles returns all profiles. The first is the default.
func Profiles() []Profile {
	return []Profile{
		{DefaultProfile, "Linux 2.6.25 and later, and other systems with virtio drivers", []Setting{
			{pc, "boots fastest and supports disk and NIC hotplug"},
			{virtio, "best performance"},
			{argonv1.NicModel_NIC_MODEL_VIRTIO, "best performance"},
			{argonv1.Pointer_POINTER_VIRTIO, "absolute pointer that tracks the viewer's cursor"},
			{argonv1.Clock_CLOCK_UTC, "expected by all systems except Windows and DOS"},
			{argonv1.BootFrom_BOOT_FROM_DISK, "falls back to the CD, so an installer boots while the disk is empty"},
			{argonv1.VideoModel_VIDEO_MODEL_VGA, "supported by every OS"},
			{argonv1.Keyboard_KEYBOARD_PS2, "supported by every OS"},
			{argonv1.Tpm_TPM_OFF, "rarely needed"},
			{argonv1.SecureBoot_SECURE_BOOT_OFF, "not every OS is signed"},
			{argonv1.Iothreads_IOTHREADS_OFF, "with iothreads, the guest stalls while a disk is resized"},
			{argonv1.HyperV_HYPER_V_OFF, "other systems than Windows use KVM's own paravirtual interfaces"},
		}},
		{"modern", "systems from about 2008 or later without virtio drivers", []Setting{
			{q35, "these systems expect PCI Express"},
			{sata, "AHCI is supported by all of these systems"},
			{e1000e, "Intel 82574L, supported by all of these systems"},
			{usb, "absolute pointer that tracks the viewer's cursor"},
		}},
		{"legacy", "nearly any OS from 1998 or later", []Setting{
			{ide, "supported by every OS"},
			{e1000, "Intel 82540EM, supported since 2002"},
			{ps2, "supported by every OS"},
		}},
		{"old-linux", "Linux 2.2 and 2.4", []Setting{
			{ide, "these kernels predate SATA and virtio"},
			{rtl8139, "supported since Linux 2.2"},
			{ps2, "the USB module may be missing"},
			{cirrus, "XFree86 3 has a driver for it"},
		}},
		{"windows-11", "Windows 11 and Server 2025", []Setting{
			{q35, "required for Secure Boot"},
			{sata, "Windows Setup has no virtio driver"},
			{e1000e, "the driver ships with Windows"},
			{usb, "absolute pointer that tracks the viewer's cursor"},
			{local, "Windows keeps the RTC in local time"},
			{tpm, "required by Windows Setup; stores the BitLocker key"},
			{secure, "required by Windows Setup"},
			{hyperV, "Windows needs fewer exits for its timers and interrupts"},
		}},
		{"windows", "existing installations of Windows 7 to 10 and Server 2008 R2 to 2022", []Setting{
			{q35, "these systems expect PCI Express"},
			{sata, "the AHCI driver loads at boot, unlike the virtio driver"},
			{e1000e, "the driver ships with Windows"},
			{usb, "absolute pointer that tracks the viewer's cursor"},
			{local, "Windows keeps the RTC in local time"},
			{hyperV, "Windows needs fewer exits for its timers and interrupts"},
		}},
		{"windows-2008", "Windows 2000 to Server 2008", []Setting{
			{ide, "the AHCI driver is missing or does not load"},
			{e1000, "the driver ships with Windows or is available from Intel"},
			{usb, "absolute pointer that tracks the viewer's cursor"},
			{local, "Windows keeps the RTC in local time"},
		}},
		{"solaris-10-x86", "Solaris 10 and OpenSolaris", []Setting{
			{ide, "the AHCI driver fails to detect some of these disks"},
			{e1000, "e1000g"},
			{ps2, "supported by every release"},
		}},
		{"freebsd", "FreeBSD 9 and later", []Setting{{usb, "no driver for the virtio tablet"}}},
		{"netbsd", "NetBSD 7 and later", []Setting{{usb, "no driver for the virtio tablet"}}},
		{"openbsd", "OpenBSD 5.3 and later", []Setting{{usb, "no driver for the virtio tablet"}}},
		{"sco-openserver", "SCO OpenServer 5 and UnixWare 7", []Setting{
			{ide, "the wd driver is in every kernel"},
			{pcnet, "AMD PCnet, whose driver ships with the OS"},
			{ps2, "the only supported pointer"},
			{local, "the installer expects local time"},
		}},
	}
}

// LookupProfile returns the profile with the given name. An empty name selects the default profile.
func LookupProfile(name string) (Profile, bool) {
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

// Resolve returns a copy of m with every unset field filled in from its profile. An unknown profile
// is treated as the default profile.
func Resolve(m *argonv1.Model) *argonv1.Model {
	resolved := &argonv1.Model{Profile: DefaultProfile}
	if m != nil {
		resolved = proto.CloneOf(m)
		resolved.Profile = cmp.Or(m.GetProfile(), DefaultProfile)
	}
	if m.GetSecureBoot() == secure {
		setIfUnset(resolved, q35)
	}
	if board := BoardOf(m.GetArchitecture()); board.Transport == NoVirtio {
		resolved.DiskBus = board.DiskBus
	}
	p, _ := LookupProfile(m.GetProfile())
	for _, l := range append(p.Settings, Profiles()[0].Settings...) {
		setIfUnset(resolved, l.Value)
	}
	if resolved.GetDiskBus() != virtio { // Guests without virtio drivers lack those of the watchdog too.
		setIfUnset(resolved, noWatchdog)
	}
	setIfUnset(resolved, argonv1.Watchdog_WATCHDOG_RESTART)
	return resolved
}

// setIfUnset sets the field of m whose enum type matches that of the given value. It does nothing
// if the field is already set.
func setIfUnset(m *argonv1.Model, value protoreflect.Enum) {
	r := m.ProtoReflect()
	if f := field(value); !r.Has(f) {
		r.Set(f, protoreflect.ValueOfEnum(value.Number()))
	}
}

// field returns the field of the hardware model that has the same enum type as the given value.
func field(value protoreflect.Enum) protoreflect.FieldDescriptor {
	fields := (&argonv1.Model{}).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Enum() != nil && f.Enum().FullName() == value.Descriptor().FullName() {
			return f
		}
	}
	// reached only if a profile is invalid, which the tests catch
	panic(fmt.Sprintf("no model field has type %s", value.Descriptor().FullName()))
}

// Field returns the name of the field that the setting changes in a machine's hardware model.
func (l Setting) Field() string { return string(field(l.Value).Name()) }

// Word returns the setting's value in its user-facing spelling.
func (l Setting) Word() string { return record.FormatEnum(l.Value) }

// ErrUnknownProfile is returned by Check for a profile that does not exist.
var ErrUnknownProfile = errors.New("unknown hardware profile")

// Check returns an error if a machine's hardware model is invalid.
func Check(m *argonv1.Model) error {
	if _, ok := LookupProfile(m.GetProfile()); !ok {
		return fmt.Errorf("%w %q", ErrUnknownProfile, m.GetProfile())
	}
	if t := m.GetCpuType(); t != "" && !slices.Contains(record.CPUTypes(), t) {
		return fmt.Errorf("unknown CPU type %.40q (want one of %s)", t, strings.Join(record.CPUTypes(), ", "))
	}
	if SecureBoot(m) && Resolve(m).GetChipset() != q35 {
		return errors.New("chipset q35 is required to protect the Secure Boot keys: use chipset q35 or turn Secure Boot off")
	}
	if Iothreads(m) && Plain(m) {
		return errors.New("iothreads require the virtio disk bus: use --disk-bus virtio or --iothreads off")
	}
	if resolved := Resolve(m); resolved.GetChipset() == q35 && resolved.GetDiskBus() == ide {
		return fmt.Errorf("chipset q35 does not support IDE: use sata or chipset pc")
	}
	return nil
}

// MaxDisks returns the number of disks that fit on the model's disk bus.
func MaxDisks(m *argonv1.Model) int {
	switch resolved := Resolve(m); resolved.GetDiskBus() {
	case ide:
		return 3 // the CD drive uses the fourth position
	case sata:
		return 5
	case scsi:
		if !BoardOf(m.GetArchitecture()).IsPC() {
			return 6 // the CD drive is on the same bus
		}
		return 7
	}
	return hypervisor.MaxDisks
}

// SupportsHotplug reports whether disks can be attached to a running machine.
func SupportsHotplug(m *argonv1.Model) bool {
	if !BoardOf(m.GetArchitecture()).Hotplug {
		return false
	}
	resolved := Resolve(m)
	return resolved.GetChipset() == pc && resolved.GetDiskBus() != ide && resolved.GetDiskBus() != sata
}

// Migratable reports whether a guest with this hardware can be live-migrated or checkpointed.
func Migratable(s *argonv1.MachineSpec) bool { return MigrationObstacle(s) == "" }

// MigrationObstacle names the devices whose state QEMU cannot save, or returns "" if there are none.
func MigrationObstacle(s *argonv1.MachineSpec) string {
	switch m := s.GetModel(); {
	case record.IsSystemContainer(s):
		return "processes on the server's kernel"
	case len(s.GetDevicePools()) > 0:
		return "passed-through host devices"
	case !BoardOf(m.GetArchitecture()).Migratable:
		return record.FormatEnum(m.GetArchitecture()) + " devices"
	case Resolve(m).GetDiskBus() == nvme:
		return "NVMe disks"
	}
	return ""
}
