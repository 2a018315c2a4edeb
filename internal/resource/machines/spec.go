package machines

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

// Limits of a machine spec. This file holds the defaults, validation and update rules of all spec
// fields.

const (
	minCPUs, MaxCPUs               = 1, 255
	minMemory, MaxMemory           = 16 * resource.MiB, 4 << 40
	MinStopTimeout, MaxStopTimeout = time.Second, time.Hour
	minCheckpointEvery             = 10 * time.Second
	maxCheckpoints                 = 32
)

// CompleteSpec fills in the defaults for a new machine that do not depend on the catalog.
func CompleteSpec(s *argonv1.MachineSpec) {
	s.Cpus = cmp.Or(s.GetCpus(), 1)
	s.MemoryBytes = cmp.Or(s.GetMemoryBytes(), 512*resource.MiB)
	if hardware.SecureBoot(s.GetModel()) || hardware.BoardOf(s.GetModel().GetArchitecture()).UEFI() {
		s.Firmware = cmp.Or(s.GetFirmware(), argonv1.Firmware_FIRMWARE_UEFI)
	}
	s.Firmware = cmp.Or(s.GetFirmware(), argonv1.Firmware_FIRMWARE_BIOS)
	s.CheckpointsKept = cmp.Or(s.GetCheckpointsKept(), 6)
	omitEmpty(s)
	if s.GetStopTimeout().AsDuration() == 0 {
		s.StopTimeout = durationpb.New(time.Minute)
	}
	if len(s.GetNetworks()) == 0 {
		s.Networks = []*argonv1.NetworkInterface{{}}
	}
}

// maxAffinityLen is the maximum length of an affinity or anti-affinity group name.
const maxAffinityLen = 63

// checkSpec validates a machine spec and normalizes its MAC addresses to the catalog's format.
func checkSpec(name string, s *argonv1.MachineSpec) error {
	stop, every := s.GetStopTimeout().AsDuration(), s.GetCheckpointInterval().AsDuration()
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
	case s.GetCpus() < minCPUs || s.GetCpus() > MaxCPUs:
		return resource.Invalidf("machine %s: invalid vCPU count %d (want %d-%d)", name, s.GetCpus(), minCPUs, MaxCPUs)
	case s.GetMemoryBytes()%resource.MiB != 0:
		return resource.Invalidf("machine %s: memory size of %d bytes is not a multiple of 1 MiB", name, s.GetMemoryBytes())
	case s.GetMemoryBytes() < minMemory || s.GetMemoryBytes() > MaxMemory:
		return resource.Invalidf("machine %s: invalid memory size %s (want %s to %s)",
			name, humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(minMemory), humanize.IBytes(MaxMemory))
	case !resource.IsKnownEnum(s.GetModel().GetHypervisor()) || !resource.IsKnownEnum(s.GetModel().GetXenMode()):
		return resource.Invalidf("machine %s: invalid hypervisor or Xen mode", name)
	case !resource.IsKnownEnum(s.GetAcceleration()) || s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN:
		return resource.Invalidf("machine %s: invalid acceleration %s (want auto, kvm or tcg)",
			name, record.FormatEnum(s.GetAcceleration()))
	case !resource.IsKnownEnum(s.GetFirmware()):
		return resource.Invalidf("machine %s: invalid firmware %s (want bios or uefi)", name, record.FormatEnum(s.GetFirmware()))
	case s.GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_UNSPECIFIED && !resource.IsKnownEnum(s.GetRebalance()):
		return resource.Invalidf("machine %s: invalid rebalance policy %d", name, s.GetRebalance())
	case s.GetPriority() != argonv1.Priority_PRIORITY_UNSPECIFIED && !resource.IsKnownEnum(s.GetPriority()):
		return resource.Invalidf("machine %s: invalid priority %d", name, s.GetPriority())
	case len(s.GetAntiAffinity()) > maxAffinityLen || len(s.GetAffinity()) > maxAffinityLen:
		return resource.Invalidf("machine %s: affinity or anti-affinity group name is too long (limit %d characters)", name, maxAffinityLen)
	case !resource.IsKnownEnum(s.GetOnFailure()):
		return resource.Invalidf("machine %s: invalid failover policy %s (want restart, resume or stay)",
			name, record.FormatEnum(s.GetOnFailure()))
	case stop < MinStopTimeout || stop > MaxStopTimeout:
		return resource.Invalidf("machine %s: invalid stop timeout %v (want %v to %v)", name, stop, MinStopTimeout, MaxStopTimeout)
	case every != 0 && every < minCheckpointEvery:
		return resource.Invalidf("machine %s: invalid checkpoint interval %v (want at least %v)", name, every, minCheckpointEvery)
	case every != 0 && !hardware.Migratable(s):
		return resource.Invalidf("machine %s: checkpoints are not supported with %s: disable periodic checkpoints, or use other hardware",
			name, hardware.MigrationObstacle(s))
	case s.GetCheckpointsKept() > maxCheckpoints:
		return resource.Invalidf("machine %s: too many checkpoints to keep: %d (limit %d)", name, s.GetCheckpointsKept(), maxCheckpoints)
	}
	if err := checkScheduling(name, s); err != nil {
		return err
	}
	if err := checkHardware(s); err != nil {
		return resource.Invalidf("machine %s: %w", name, err)
	}
	return cmp.Or(CheckLimits(name, s.GetCpus(), s.GetLimits()), networks.CheckNetworks(name, s.GetNetworks()),
		checkCloudInit(name, s.GetCloudInit()), CheckPorts(name, s.GetPorts()))
}

// maxBootURL is the maximum length of a DHCP option, in bytes.
const maxBootURL = 255

// checkHardware returns an error if the hardware settings are incompatible with each other.
func checkHardware(s *argonv1.MachineSpec) error {
	u, err := url.Parse(s.GetBootUrl())
	switch most := s.GetMaxMemoryBytes(); {
	case s.GetBootUrl() != "" &&
		(err != nil || u.Scheme != "http" && u.Scheme != "tftp" || u.Host == "" || len(s.GetBootUrl()) > maxBootURL):
		return fmt.Errorf("invalid boot URL %.60q (want an http or tftp URL of at most %d bytes)", fetch.Redact(s.GetBootUrl()), maxBootURL)
	case err == nil && u.User != nil:
		return errors.New("a boot URL cannot contain credentials, because DHCP and listings expose it: give --boot-url without them")
	case hardware.SecureBoot(s.GetModel()) && s.GetFirmware() != argonv1.Firmware_FIRMWARE_UEFI:
		return errors.New("BIOS does not support Secure Boot: add --firmware uefi")
	case s.GetMaxCpus() != 0 && (s.GetMaxCpus() < s.GetCpus() || s.GetMaxCpus() > MaxCPUs):
		return fmt.Errorf("invalid maximum vCPU count %d (want --max-cpus %d to %d, or 0)", s.GetMaxCpus(), s.GetCpus(), MaxCPUs)
	case most != 0 && (most < s.GetMemoryBytes() || most > MaxMemory):
		return fmt.Errorf("invalid maximum memory %s (want --max-memory %s to %s, or 0)",
			humanize.IBytes(most), humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(MaxMemory))
	case s.GetModel().GetCpuType() != "" && s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG:
		return errors.New("a CPU type requires KVM: remove --cpu-type, or use another --acceleration")
	case s.GetSystemUuid() != "" && !strings.EqualFold(hypervisor.ParseUUID(s.GetSystemUuid()), s.GetSystemUuid()):
		return fmt.Errorf("invalid system UUID %.60q (want 8-4-4-4-12 hex digits, not all 0 or all f)", s.GetSystemUuid())
	case most != 0 && hardware.Plain(s.GetModel()):
		return errors.New("memory hot-plug requires virtio, which this machine's hardware model lacks: to disable hot-plug, use --max-memory 0")
	}
	return hardware.Check(s.GetModel())
}

// omitEmpty unsets the messages in a spec that mean the same as no message.
func omitEmpty(s *argonv1.MachineSpec) {
	if proto.Size(s.GetModel()) == 0 {
		s.Model = nil
	}
	if proto.Size(s.GetLimits()) == 0 {
		s.Limits = nil
	}
	if proto.Size(s.GetDirectBoot()) == 0 {
		s.DirectBoot = nil
	}
}
