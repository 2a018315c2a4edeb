package machines

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

// This file holds the defaults and the rules of a machine's spec that the schema cannot declare.

// minMemory is not in the schema, because the instances of an app share the field and need less.
const minMemory = 16 * resource.MiB

// CompleteSpec fills in the defaults for a new machine that do not depend on the catalog.
func CompleteSpec(s *argonv1.MachineSpec) {
	schema.SetDefaults(s)
	switch {
	case record.IsSystemContainer(s):
	case hardware.SecureBoot(s.GetModel()) || hardware.BoardOf(s.GetModel().GetArchitecture()).UEFI():
		s.Firmware = cmp.Or(s.GetFirmware(), argonv1.Firmware_FIRMWARE_UEFI)
	default:
		s.Firmware = cmp.Or(s.GetFirmware(), argonv1.Firmware_FIRMWARE_BIOS)
	}
	schema.OmitEmpty(s)
	if len(s.GetNetworks()) == 0 {
		s.Networks = []*argonv1.NetworkInterface{{}}
	}
}

// checkSpec validates a machine spec and normalizes its MAC addresses to the catalog's format.
func checkSpec(name string, s *argonv1.MachineSpec) error {
	for _, d := range []*durationpb.Duration{s.GetStopTimeout(), s.GetCheckpointInterval(), s.GetStartDelay()} {
		if d != nil && (!d.IsValid() || d.GetNanos() != 0) { // an invalid duration could not be displayed
			return resource.Invalidf("machine %s: invalid duration %v (want whole seconds)", name, d.AsDuration())
		}
	}
	switch {
	case record.ServerMount(s) != nil:
		return resource.Invalidf("machine %s: container.serverMount applies only to the mounts of shares", name)
	case record.IsFileServer(s):
		return resource.Invalidf("machine %s: container.export applies only to shares", name)
	case s.GetCpus() == 0:
		return resource.Invalidf("machine %s: invalid vCPU count 0 (want at least 1)", name)
	case s.GetMemoryBytes()%resource.MiB != 0:
		return resource.Invalidf("machine %s: memory size of %d bytes is not a multiple of 1 MiB", name, s.GetMemoryBytes())
	case s.GetMemoryBytes() < minMemory:
		return resource.Invalidf("machine %s: invalid memory size %s (want at least %s)",
			name, humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(minMemory))
	case s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN:
		return resource.Invalidf("machine %s: invalid acceleration %s (want auto, kvm or tcg)",
			name, record.FormatEnum(s.GetAcceleration()))
	case s.GetCheckpointInterval().AsDuration() != 0 && !hardware.Migratable(s):
		return resource.Invalidf("machine %s: checkpoints are not supported with %s: disable periodic checkpoints, or use other hardware",
			name, hardware.MigrationObstacle(s))
	}
	if err := cmp.Or(checkSystemSpec(name, s), checkScheduling(name, s)); err != nil {
		return err
	}
	if err := checkHardware(s); err != nil {
		return resource.Invalidf("machine %s: %w", name, err)
	}
	return cmp.Or(CheckCPULimit(name, s.GetCpus(), s.GetLimits()), networks.CheckNetworks(name, s.GetNetworks()),
		checkCloudInit(name, s.GetCloudInit()), CheckPorts(name, s.GetPorts()))
}

// MaxCPUs returns the largest CPU count of a workload.
func MaxCPUs() uint32 { return schema.LimitsAt(&argonv1.MachineSpec{}, "cpus").GetUint32().GetLte() }

// CheckCPULimit refuses a CPU limit that a workload with the given number of CPUs cannot reach.
func CheckCPULimit(name string, cpus uint32, s *argonv1.Limits) error {
	if percent := s.GetCpuPercent(); percent > cpus*100 {
		return resource.Invalidf("machine %s: CPU limit of %d%% exceeds its %s (want at most %d, or 0 for no limit)",
			name, percent, english.Plural(int(cpus), "CPU", ""), cpus*100)
	}
	return nil
}

// checkHardware returns an error if the hardware settings are incompatible with each other.
func checkHardware(s *argonv1.MachineSpec) error {
	u, err := url.Parse(s.GetBootUrl())
	switch most := s.GetMaxMemoryBytes(); {
	case s.GetBootUrl() != "" && (err != nil || u.Scheme != "http" && u.Scheme != "tftp" || u.Host == ""):
		return fmt.Errorf("invalid boot URL %.60q (want an http or tftp URL)", fetch.Redact(s.GetBootUrl()))
	case err == nil && u.User != nil:
		return errors.New("a boot URL cannot contain credentials, because DHCP and listings expose it: give --boot-url without them")
	case hardware.SecureBoot(s.GetModel()) && s.GetFirmware() != argonv1.Firmware_FIRMWARE_UEFI:
		return errors.New("BIOS does not support Secure Boot: add --firmware uefi")
	case s.GetMaxCpus() != 0 && s.GetMaxCpus() < s.GetCpus():
		return fmt.Errorf("invalid maximum vCPU count %d (want --max-cpus %d or more, or 0)", s.GetMaxCpus(), s.GetCpus())
	case most != 0 && most < s.GetMemoryBytes():
		return fmt.Errorf("invalid maximum memory %s (want --max-memory %s or more, or 0)",
			humanize.IBytes(most), humanize.IBytes(s.GetMemoryBytes()))
	case s.GetModel().GetCpuType() != "" && s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG:
		return errors.New("a CPU type requires KVM: remove --cpu-type, or use another --acceleration")
	case s.GetSystemUuid() != "" && !strings.EqualFold(hypervisor.ParseUUID(s.GetSystemUuid()), s.GetSystemUuid()):
		return fmt.Errorf("invalid system UUID %.60q (want 8-4-4-4-12 hex digits, not all 0 or all f)", s.GetSystemUuid())
	case most != 0 && hardware.Plain(s.GetModel()):
		return errors.New("memory hot-plug requires virtio, which this machine's hardware model lacks: " +
			"to disable hot-plug, use --max-memory 0")
	}
	return hardware.Check(s.GetModel())
}
