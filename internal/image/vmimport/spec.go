package vmimport

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// sourceConfig is a machine's configuration on the source product. Zero values mean unspecified.
type sourceConfig struct {
	hardware.Original
	cpus, memoryBytes uint64
	uefi              bool
	macs              []string
	uuid              string
	// cpuType and machineType are in the source's terms.
	cpuType, machineType string
}

// applyConfig builds m.Spec from the source configuration.
func (m *Machine) applyConfig(h sourceConfig) {
	const mib = 1 << 20
	m.Spec = &argonv1.MachineSpec{
		Cpus: uint32(min(h.cpus, math.MaxUint32)), MemoryBytes: (h.memoryBytes + mib - 1) / mib * mib,
		Firmware: argonv1.Firmware_FIRMWARE_BIOS,
	}
	m.Spec.SystemUuid = hypervisor.ParseUUID(strings.TrimSpace(h.uuid))
	if h.SecureBoot = h.SecureBoot && h.uefi; h.uefi {
		m.Spec.Firmware = argonv1.Firmware_FIRMWARE_UEFI
		m.note("UEFI boot entries are not imported")
	}
	if h.TPM {
		m.note("the machine gets a new TPM: have the recovery keys of encrypted disks ready")
	}
	if h.cpuType != "" {
		m.note("CPU type %.40q is not imported: the machine gets the cluster's, unless you give --cpu-type", h.cpuType)
	}
	if version := record.MachineVersion(h.machineType); version != "" {
		m.note("version %s of the machine type is not imported: the machine gets the newest", version)
	}
	model, notes := hardware.Nearest(h.Original)
	m.Spec.Model, m.Notes = model, append(m.Notes, notes...)
	for _, text := range h.macs {
		nic := &argonv1.NetworkInterface{}
		if mac, err := hypervisor.ParseMAC(text); err == nil {
			nic.Mac = mac
		}
		m.Spec.Networks = append(m.Spec.Networks, nic)
	}
}

// number parses an unsigned integer. It returns 0 for invalid input.
func number(text string) uint64 {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 32)
	if err != nil {
		return 0
	}
	return n
}

// applyArchitecture replaces the hardware in m.Spec if the source machine is not a PC.
func (m *Machine) applyArchitecture(name string) error {
	a, ok := record.ParseArchitecture(name)
	switch {
	case name == "" || name == "i686" || a == record.X86:
	case !ok:
		return fmt.Errorf("unsupported CPU architecture %.30q", name)
	default:
		m.Spec.Model, m.Spec.Firmware = &argonv1.Model{Architecture: a}, argonv1.Firmware_FIRMWARE_UNSPECIFIED
		m.note("the machine gets the fixed hardware of %s machines instead", record.FormatEnum(a))
	}
	return nil
}
