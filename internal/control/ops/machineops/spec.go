package machineops

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// What a machine is: what a new one has that nobody said anything about, what can
// be had, and how it is changed. All that concerns one field is here.

const (
	minCPUs, MaxCPUs               = 1, 255
	minMemory, MaxMemory           = 16 * ops.MiB, 4 << 40
	MinStopTimeout, MaxStopTimeout = time.Second, time.Hour
	minCheckpointEvery             = 10 * time.Second
	maxCheckpoints                 = 32
)

// specOf is the spec of a new machine, to be filled in.
func specOf(req *argonv1.CreateMachineRequest) *argonv1.MachineSpec {
	if req.Spec == nil {
		req.Spec = &argonv1.MachineSpec{}
	}
	return req.Spec
}

// CompleteSpec fills in what was left open of a new machine.
func CompleteSpec(s *argonv1.MachineSpec) {
	s.Cpus = cmp.Or(s.GetCpus(), 1)
	s.MemoryBytes = cmp.Or(s.GetMemoryBytes(), 512*ops.MiB)
	if hardware.SecureBoot(s.GetModel()) {
		s.Firmware = cmp.Or(s.GetFirmware(), argonv1.Firmware_FIRMWARE_UEFI)
	}
	s.Firmware = cmp.Or(s.GetFirmware(), argonv1.Firmware_FIRMWARE_BIOS)
	s.OnLoss = cmp.Or(s.GetOnLoss(), argonv1.FailoverPolicy_FAILOVER_POLICY_RESTART)
	s.CheckpointsKept = cmp.Or(s.GetCheckpointsKept(), 6)
	if proto.Equal(s.GetModel(), &argonv1.Model{}) {
		s.Model = nil
	}
	if s.GetStopTimeout().AsDuration() == 0 {
		s.StopTimeout = durationpb.New(time.Minute)
	}
	if len(s.GetNetworks()) == 0 {
		s.Networks = []*argonv1.NetworkInterface{{}}
	}
}

// maxWord is how long a word may be that machines are apart or together by.
const maxWord = 63

// checkSpec refuses what makes no sense for any machine, or can't be had. It writes
// hardware addresses as the catalog does.
func checkSpec(name string, s *argonv1.MachineSpec) error {
	stop, every := s.GetStopTimeout().AsDuration(), s.GetCheckpointInterval().AsDuration()
	for _, d := range []*durationpb.Duration{s.GetStopTimeout(), s.GetCheckpointInterval()} {
		if d != nil && (!d.IsValid() || d.GetNanos() != 0) { // one that is not valid could never be shown
			return ops.Invalidf("machine %s: a time of %v: give whole seconds", name, d.AsDuration())
		}
	}
	switch {
	case s.GetCpus() < minCPUs || s.GetCpus() > MaxCPUs:
		return ops.Invalidf("machine %s: %d CPUs: give %d to %d", name, s.GetCpus(), minCPUs, MaxCPUs)
	case s.GetMemoryBytes()%ops.MiB != 0:
		return ops.Invalidf("machine %s: %d bytes of memory are not a multiple of 1 MiB", name, s.GetMemoryBytes())
	case s.GetMemoryBytes() < minMemory || s.GetMemoryBytes() > MaxMemory:
		return ops.Invalidf("machine %s: %s of memory: give %s to %s", name, humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(minMemory), humanize.IBytes(MaxMemory))
	case !ops.IsKnownEnum(s.GetAcceleration()):
		return ops.Invalidf("machine %s: acceleration %s: use auto, kvm or tcg", name, record.Word(s.GetAcceleration()))
	case !ops.IsKnownEnum(s.GetFirmware()):
		return ops.Invalidf("machine %s: firmware %s: use bios or uefi", name, record.Word(s.GetFirmware()))
	case s.GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_UNSPECIFIED && !ops.IsKnownEnum(s.GetRebalance()):
		return ops.Invalidf("machine %s: %d is no way to move", name, s.GetRebalance())
	case s.GetPriority() != argonv1.Priority_PRIORITY_UNSPECIFIED && !ops.IsKnownEnum(s.GetPriority()):
		return ops.Invalidf("machine %s: %d is no priority", name, s.GetPriority())
	case len(s.GetAntiAffinity()) > maxWord || len(s.GetAffinity()) > maxWord:
		return ops.Invalidf("machine %s: what it is apart from or together with: use %d letters at most", name, maxWord)
	case !ops.IsKnownEnum(s.GetOnLoss()):
		return ops.Invalidf("machine %s: %s on the loss of its server: use restart or resume", name, record.Word(s.GetOnLoss()))
	case stop < MinStopTimeout || stop > MaxStopTimeout:
		return ops.Invalidf("machine %s: a stop timeout of %v: give %v to %v", name, stop, MinStopTimeout, MaxStopTimeout)
	case every != 0 && every < minCheckpointEvery:
		return ops.Invalidf("machine %s: a checkpoint every %v: at most every %v", name, every, minCheckpointEvery)
	case every != 0 && !hardware.Moves(s.GetModel()):
		return ops.Invalidf("machine %s: the memory of one with disks on NVMe can't be saved: leave its checkpoints out, or have another --disk-bus", name)
	case s.GetCheckpointsKept() > maxCheckpoints:
		return ops.Invalidf("machine %s: %d checkpoints kept: at most %d", name, s.GetCheckpointsKept(), maxCheckpoints)
	}
	if err := checkHardware(s); err != nil {
		return ops.Invalidf("machine %s: %w", name, err)
	}
	return cmp.Or(CheckLimits(name, s.GetCpus(), s.GetLimits()), networkops.CheckNetworks(name, s.GetNetworks()),
		checkFirstBoot(name, s.GetCloudInit()), CheckPorts(name, s.GetPorts()))
}

// maxBootURL is what fits into an option of DHCP, in bytes.
const maxBootURL = 255

// checkHardware refuses parts that don't fit together.
func checkHardware(s *argonv1.MachineSpec) error {
	u, err := url.Parse(s.GetBootUrl())
	switch most := s.GetMaxMemoryBytes(); {
	case s.GetBootUrl() != "" && (err != nil || u.Scheme != "http" && u.Scheme != "tftp" || u.Host == "" || len(s.GetBootUrl()) > maxBootURL):
		return fmt.Errorf("%.60q is nothing to boot: give an http or tftp URL of %d bytes at most", fetch.Redact(s.GetBootUrl()), maxBootURL)
	case err == nil && u.User != nil:
		return errors.New("a boot URL cannot contain credentials, because DHCP and listings expose it: give --boot-url without them")
	case hardware.SecureBoot(s.GetModel()) && s.GetFirmware() != argonv1.Firmware_FIRMWARE_UEFI:
		return errors.New("a BIOS has no Secure Boot: give --firmware uefi, too")
	case s.GetMaxCpus() != 0 && (s.GetMaxCpus() < s.GetCpus() || s.GetMaxCpus() > MaxCPUs):
		return fmt.Errorf("room for %d CPUs: give --max-cpus %d to %d, or 0", s.GetMaxCpus(), s.GetCpus(), MaxCPUs)
	case most != 0 && (most < s.GetMemoryBytes() || most > MaxMemory):
		return fmt.Errorf("room for %s of memory: give --max-memory %s to %s, or 0", humanize.IBytes(most), humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(MaxMemory))
	case most != 0 && hardware.Plain(s.GetModel()):
		return errors.New("only a guest with virtio takes memory while it runs: give --max-memory 0")
	}
	return hardware.Check(s.GetModel())
}

// setApart are the fields of a spec that are not changed by a mask, and what does it.
var setApart = map[string]string{
	"volume_ids": "attach, detach and boot", "ports": "publish and unpublish", "cloud_init": "SetCloudInit",
}

// setSpec gives a spec the fields of another that a mask names. Without a mask that
// is all that the other one says.
func setSpec(name string, s, to *argonv1.MachineSpec, mask *fieldmaskpb.FieldMask) error {
	paths := mask.GetPaths()
	if mask == nil {
		paths = ops.PopulatedPaths(to.ProtoReflect(), "")
	}
	for _, path := range paths {
		field, _, _ := strings.Cut(path, ".")
		if how := setApart[field]; how != "" {
			return ops.Invalidf("machine %s: %s can't be set by a mask: use %s", name, field, how)
		}
		if err := ops.SetField(s.ProtoReflect(), to.ProtoReflect(), path); err != nil {
			return ops.Invalidf("machine %s: %w", name, err)
		}
	}
	if proto.Equal(s.GetLimits(), &argonv1.Limits{}) {
		s.Limits = nil
	}
	return nil
}

// changes reports whether a request to change a machine is about a field of its spec.
func changes(req *argonv1.SetMachineRequest, field string) bool {
	return slices.Contains(changed(req), field)
}

// changesBelow is changes for a field that has fields itself.
func changesBelow(req *argonv1.SetMachineRequest, field string) bool {
	return slices.ContainsFunc(changed(req), func(path string) bool { return path == field || strings.HasPrefix(path, field+".") })
}

// changed are the fields of a spec that a request is about.
func changed(req *argonv1.SetMachineRequest) []string {
	if req.UpdateMask == nil {
		return ops.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	return req.GetUpdateMask().GetPaths()
}
