package hardware

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file decides which servers can run a machine, and with which hypervisor. Placement and the
// agent use the same functions, so they always agree.

// These are the Xen modes.
const (
	XenPV  = argonv1.XenMode_XEN_MODE_PV
	XenPVH = argonv1.XenMode_XEN_MODE_PVH
	XenHVM = argonv1.XenMode_XEN_MODE_HVM
)

// XenCapability returns the capability of the servers that can run domains in the given mode.
func XenCapability(mode argonv1.XenMode) argonv1.Capability {
	return argonv1.Capability_CAPABILITY_XEN_PV + argonv1.Capability(mode-XenPV)
}

// XenMode returns the type of domain that a machine has when it runs on Xen.
func XenMode(m *argonv1.Model) argonv1.XenMode { return cmp.Or(m.GetXenMode(), XenHVM) }

// WantsXen reports whether a machine requires or prefers Xen.
func WantsXen(m *argonv1.Model) bool {
	return m.GetHypervisor() == argonv1.Hypervisor_HYPERVISOR_XEN ||
		m.GetHypervisor() == argonv1.Hypervisor_HYPERVISOR_UNSPECIFIED && m.GetXenMode() != argonv1.XenMode_XEN_MODE_UNSPECIFIED
}

// XenObstacle names a setting of the machine that Xen machines do not support. It returns "" if
// there is none.
func XenObstacle(s *argonv1.MachineSpec) string {
	userMode := func(n *argonv1.NetworkInterface) bool { return n.GetNetworkId() == "" }
	switch m := s.GetModel(); {
	case cmp.Or(m.GetArchitecture(), record.X86) != record.X86:
		return "architectures other than x86-64"
	case s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM || s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG:
		return "the accelerations kvm and tcg"
	case pcSetting(s) != "":
		return pcSetting(s)
	case s.GetFirmware() == argonv1.Firmware_FIRMWARE_UEFI:
		return "UEFI"
	case s.GetCpuset() != "":
		return "CPU pinning"
	case record.FaultTolerant(s):
		return "the failover policy continue"
	case s.GetLimits().GetDiskIops() > 0 || s.GetLimits().GetDiskBytesPerSecond() > 0:
		return "disk limits"
	case m.GetBoot() == argonv1.BootFrom_BOOT_FROM_CD && XenMode(m) != XenHVM:
		return "booting from a CD, except in mode hvm"
	case slices.ContainsFunc(s.GetNetworks(), userMode):
		return "NICs with user-mode networking: give one --network for each NIC"
	}
	return ""
}

// CheckPlatform returns an error if a machine's architecture or hypervisor does not support the rest
// of its spec. The machine's networks must have been resolved to IDs.
func CheckPlatform(s *argonv1.MachineSpec) error {
	if obstacle := XenObstacle(s); obstacle != "" && WantsXen(s.GetModel()) {
		return fmt.Errorf("machines on Xen do not support %s", obstacle)
	}
	return BoardOf(s.GetModel().GetArchitecture()).check(s)
}

// IsQEMUPC reports whether a machine is an x86-64 PC in QEMU. Only such a machine has a system UUID and a machine version.
func IsQEMUPC(m *argonv1.Model) bool { return BoardOf(m.GetArchitecture()).IsPC() && !WantsXen(m) }

// InheritUUID gives an imported machine the system UUID of its original, unless it has one or cannot have one.
func InheritUUID(s *argonv1.MachineSpec, original string) {
	if IsQEMUPC(s.GetModel()) {
		s.SystemUuid = cmp.Or(s.GetSystemUuid(), original)
	}
}

// Platform describes the hypervisors that can run a machine. The zero value is an x86-64 machine
// that runs only in QEMU.
type Platform struct {
	Architecture argonv1.Architecture
	// XenMode is unspecified if the machine cannot run on Xen.
	XenMode argonv1.XenMode
	// PrefersXen is true if the machine asks for Xen, and OnlyXen is true if it cannot run in QEMU.
	PrefersXen, OnlyXen bool
}

// PlatformOf returns the platform of a machine that boots with the given spec.
func PlatformOf(s *argonv1.MachineSpec) Platform {
	m := s.GetModel()
	p := Platform{
		Architecture: m.GetArchitecture(), PrefersXen: WantsXen(m),
		OnlyXen: m.GetHypervisor() == argonv1.Hypervisor_HYPERVISOR_XEN,
	}
	if m.GetHypervisor() != argonv1.Hypervisor_HYPERVISOR_QEMU && XenObstacle(s) == "" {
		p.XenMode = XenMode(m)
	}
	return p
}

// RunningPlatform returns the platform of a guest that was started with the given acceleration. A
// guest's memory can move only to the same hypervisor.
func RunningPlatform(m *argonv1.Model, a argonv1.Acceleration) Platform {
	if a == argonv1.Acceleration_ACCELERATION_XEN {
		return Platform{XenMode: XenMode(m), PrefersXen: true, OnlyXen: true}
	}
	return Platform{Architecture: m.GetArchitecture()}
}

// Allows reports whether the machine may run on the hypervisor that has the given acceleration.
func (p Platform) Allows(a argonv1.Acceleration) bool {
	if a == argonv1.Acceleration_ACCELERATION_XEN {
		return p.XenMode != argonv1.XenMode_XEN_MODE_UNSPECIFIED
	}
	return !p.OnlyXen
}

// UsesXen reports whether the server would run the machine as a Xen domain. It does so whenever it
// can, because QEMU has no hardware acceleration in dom0.
func (p Platform) UsesXen(s *argonv1.Server) bool {
	return p.XenMode != argonv1.XenMode_XEN_MODE_UNSPECIFIED && record.HasCapability(s, XenCapability(p.XenMode))
}

// Native reports whether the server has the machine's architecture.
func (p Platform) Native(s *argonv1.Server) bool {
	return cmp.Or(p.Architecture, record.X86) == record.ServerArchitecture(s)
}

// RunsOn reports whether the server has a hypervisor for the machine. Every x86-64 server is
// assumed to have QEMU for x86-64, because older versions do not advertise it.
func (p Platform) RunsOn(s *argonv1.Server) bool {
	board := BoardOf(p.Architecture)
	return p.UsesXen(s) || !p.OnlyXen && (board.IsPC() && p.Native(s) || record.HasCapability(s, board.Capability))
}

// Requirement describes what a server needs in order to run the machine.
func (p Platform) Requirement() string {
	if p.OnlyXen {
		return "Xen with support for mode " + record.FormatEnum(p.XenMode)
	}
	board := BoardOf(p.Architecture)
	return fmt.Sprintf("the emulator for %s (Debian: %s)", record.FormatEnum(board.Architecture), strings.Join(board.Packages, ", "))
}
