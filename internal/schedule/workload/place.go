package workload

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// Demand returns a machine's requirements for the server on which it starts next. A machine that
// resumes from a checkpoint needs the same acceleration (KVM or emulation) as when its memory was
// saved. The resume request may also name a target server.
func Demand(st *catalog.State, m *catalogv1.Machine) placement.Demand {
	at := m.GetAssignment().GetServerId()
	recorded := st.Machines.Get(m.GetMeta().GetId()) // m may be a proposed change to the record.
	if recorded == nil {
		recorded = m
	}
	needs := sharerecord.NeedsOf(st, m)
	d := placement.Demand{
		Need: placement.NeedOf(m), KVM: hardware.RequiresKVM(m.GetSpec()),
		Networks: record.InNetwork(m), LANs: bridgedNetworks(st, m), ExternalBridges: floatingIPBridges(st, m),
		AntiAffinity: record.AntiAffinityGroup(m), Affinity: record.AffinityGroup(m), TPM: hardware.TPM(m.GetSpec().GetModel()),
		Volumes: m.GetSpec().GetVolumeIds(), First: m.GetRun().GetStartOn(), At: at, Held: placement.NeedOf(recorded),
		Level: requiredCPULevel(st, m), Trusted: m.GetSpec().GetContainer().GetBus(),
		NFSServer: needs.NFSServer, NFSClient: needs.NFSClient, CephFSGateway: needs.CephGateway, CephFSClient: needs.CephClient,
		ExternalShares: sharerecord.ExternalOf(st, m.GetSpec()), Prepared: m.GetFailoverTarget().GetServerId(),
	}
	if d.LastResort = failedTargets(m); slices.Contains(d.LastResort, d.First) {
		d.First = ""
	}
	if !record.IsContainer(m) {
		d.Platform, d.Labels = PlatformOf(st, m), m.GetSpec().GetServerLabels()
		d.NoEmulation = lacks(st, m, argonv1.HostAccess_HOST_ACCESS_EMULATION)
		d.Emulated = m.GetSpec().GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG
		d.KeepsAcceleration, d.MachineVersion = hardware.KeepsAcceleration(m), m.GetMachineVersion()
		d.Nested = record.WantsNesting(m.GetSpec().GetModel())
		d.NoXen = m.GetSpec().GetDirectBoot() != nil && lacks(st, m, argonv1.HostAccess_HOST_ACCESS_XEN_KERNELS)
	}
	if s := m.GetSpec(); record.IsSystemContainer(s) {
		d.SystemContainer, d.Labels = true, s.GetServerLabels()
		d.HostArchitectures = []argonv1.Architecture{cmp.Or(s.GetModel().GetArchitecture(), record.X86)}
	}
	if hardware.HasDedicated(m.GetSpec()) {
		d.Dedicated = m
	}
	if c := m.GetInstanceOf(); c != nil {
		app := st.Apps.Get(c.GetAppId())
		d.App, d.On, d.Zone, d.Labels = c.GetAppId(), c.GetServerId(), app.GetSpec().GetZone(), app.GetSpec().GetServerLabels()
		d.HostArchitectures = record.AppArchitectures(st.Images.Get(m.GetSpec().GetContainer().GetImageId()))
	}
	if mount := record.ServerMount(m.GetSpec()); mount != nil {
		d.On, d.ServerMount = mount.GetServerId(), true
	}
	if resume := m.GetRun().GetResume(); resume != nil {
		memory := st.Checkpoints.Get(resume.GetCheckpointId())
		d.KVM = d.KVM || memory.GetPlatform().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM
		d.Platform = hardware.RunningPlatform(m.GetSpec().GetModel(), memory.GetPlatform().GetAcceleration())
		d.Emulated = memory.GetPlatform().GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG
		d.Started = memory.GetMachine().GetAssignment().GetActiveHardware()
		d.KeepsAcceleration, d.MachineVersion = false, record.MachineVersion(memory.GetPlatform().GetMachineType())
		if to := resume.GetServerId(); placement.Alive(st, to) && to != at {
			d.On = to
		}
	}
	return d
}

// lacks reports whether a machine must be placed so that it does not use a host feature.
func lacks(st *catalog.State, m *catalogv1.Machine, feature argonv1.HostAccess) bool {
	return m.GetRestricted() && !record.HasHostAccess(st.ProjectByKey(m.GetMeta().GetProject()), feature)
}

// PlatformOf returns the hypervisors on which a machine can boot.
func PlatformOf(st *catalog.State, m *catalogv1.Machine) hardware.Platform {
	if placement.HasFloppy(st, m) {
		return hardware.Platform{}
	}
	return hardware.PlatformOf(m.GetSpec())
}

// requiredCPULevel returns the x86-64 microarchitecture level that a server must support if the
// machine boots now. On a server with a lower level, the guest would have fewer CPU features than
// the machine's record states. The guest's CPU would then change after a migration.
func requiredCPULevel(st *catalog.State, m *catalogv1.Machine) argonv1.CpuLevel {
	p := record.ConfiguredCPULevel(record.CPUSettings(m.GetSpec().GetModel(), st.Cluster.GetSettings()))
	if p == argonv1.CpuLevel_CPU_LEVEL_HOST || record.IsContainer(m) || m.GetRun().GetResume() != nil ||
		m.GetSpec().GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG {
		return argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED
	}
	return p
}

// bridgedNetworks returns the bridged networks that a machine is attached to.
func bridgedNetworks(st *catalog.State, m *catalogv1.Machine) (list []*argonv1.Bridged) {
	for _, i := range m.GetSpec().GetNetworks() {
		if lan := st.Networks.Get(i.GetNetworkId()).GetSpec().GetBridged(); lan != nil {
			list = append(list, lan)
		}
	}
	return list
}

// floatingIPBridges returns the bridges through which floating IPs reach a machine.
func floatingIPBridges(st *catalog.State, m *catalogv1.Machine) (names []string) {
	for a := range st.FloatingIPsOf(m.GetMeta().GetId()) {
		names = append(names, st.Networks.Get(a.GetSpec().GetNetworkId()).GetSpec().GetBridged().GetBridge())
	}
	return names
}

// Place chooses the server on which a machine should start next.
func Place(l *placement.Ledger, m *catalogv1.Machine) (serverID string, err error) {
	serverID, err = l.Place(Demand(l.State(), m))
	if errors.Is(err, placement.ErrNoKVM) && m.GetSpec().GetModel().GetCpuType() != "" {
		err = fmt.Errorf("%w, which a machine with a CPU type requires", err)
	} else if errors.Is(err, placement.ErrNoKVM) {
		err = fmt.Errorf("%w; create the machine with acceleration auto or tcg", err)
	}
	return serverID, err
}

// PlaceElsewhere chooses the migration target for a running machine. It is like Place, but
// considers only other servers that support the machine's current acceleration.
func PlaceElsewhere(l *placement.Ledger, m *catalogv1.Machine) (serverID string, err error) {
	if serverID, err = l.Place(ElsewhereDemand(l.State(), m)); err != nil {
		return "", fmt.Errorf("no migration target: %w", err)
	}
	return serverID, nil
}

// ElsewhereDemand returns a running machine's requirements for a migration target.
func ElsewhereDemand(st *catalog.State, m *catalogv1.Machine) placement.Demand {
	moved := m
	if as := m.GetStatus().GetAcceleration(); m.GetSpec().GetAcceleration() != as {
		moved = proto.CloneOf(m)
		moved.Spec.Acceleration = as
	}
	d := Demand(st, moved)
	d.Started, d.Level = m.GetAssignment().GetActiveHardware(), argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED // The CPU model was fixed at boot.
	if !record.IsContainer(m) {
		d.Platform = hardware.RunningPlatform(m.GetSpec().GetModel(), m.GetStatus().GetAcceleration())
		d.MachineVersion = record.MachineVersion(m.GetStatus().GetMachineType())
		d.HostArchitectures = []argonv1.Architecture{record.ServerArchitecture(st.Servers.Get(d.At))}
	}
	d.Not = []string{m.GetAssignment().GetServerId()}
	return d
}

// ErrNoComputeRole is returned by CanReceive for a server without the compute role.
var ErrNoComputeRole = errors.New("the server runs no machines, because it lacks the compute role")

// CanReceive returns a one-line error that explains why a running machine cannot migrate to a
// server, or nil if it can.
func CanReceive(st *catalog.State, m *catalogv1.Machine, serverID string) error {
	away := placement.CheckVolumeAccess(st, m.GetSpec().GetVolumeIds(), serverID) // This includes volumes that are about to be hot-plugged.
	m = record.AsStarted(m)                                                       // The destination guest must have identical hardware.
	s, need := st.Servers.Get(serverID), placement.NeedOf(m)
	need.Platform = hardware.RunningPlatform(m.GetSpec().GetModel(), m.GetStatus().GetAcceleration())
	free, platform := placement.FreeFor(st, serverID, need),
		checkSamePlatform(need.Platform, st.Servers.Get(m.GetAssignment().GetServerId()), s)
	through, processor := bridgedNetworks(st, m), record.ProcessorFits(m.GetAssignment().GetActiveHardware(), s)
	machineType := cmp.Or(record.MachineVersionFits(record.MachineVersion(m.GetStatus().GetMachineType()), s),
		record.RevisionFits(m.GetAssignment().GetActiveHardware(), s))
	missing := slices.IndexFunc(through, func(lan *argonv1.Bridged) bool { return !record.SupportsBridged(s, lan) })
	switch {
	case serverID == m.GetAssignment().GetServerId():
		return errors.New("the machine is already running there")
	case s.GetWitness():
		return errors.New("the server is a witness and runs no machines")
	case record.LacksRole(s, record.RoleCompute):
		return ErrNoComputeRole
	case !placement.Alive(st, serverID):
		return errors.New("the server is down")
	case s.GetDrain() != nil:
		return errors.New("the server is drained and takes no machines")
	case platform != nil:
		return platform
	case away != nil:
		return away
	case record.InNetwork(m) && !record.HasCapability(s, record.CapNetworks):
		return errors.New("the machine is in a network, and the server does not support networks")
	case missing >= 0:
		return fmt.Errorf("the server has no %s, which the machine's network requires", record.BridgedRequirement(through[missing]))
	case m.GetStatus().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM &&
		s.GetAcceleration() != argonv1.Acceleration_ACCELERATION_KVM:
		return errors.New("the machine runs on KVM, which the server does not support")
	case hardware.TPM(m.GetSpec().GetModel()) && !record.HasCapability(s, record.CapTPM):
		return errors.New("the machine has a TPM, which the server does not support: install swtpm there")
	case processor != nil:
		return processor
	case record.WantsNesting(m.GetSpec().GetModel()) && !record.SupportsNesting(s):
		return errors.New("the machine uses nested virtualization, which the server does not support")
	case machineType != nil:
		return machineType
	case free.GetMemoryBytes() < need.MemoryOn(s):
		return fmt.Errorf("the server has %s of memory free, and the machine needs %s (%s plus overhead)",
			humanize.IBytes(free.GetMemoryBytes()), humanize.IBytes(need.MemoryOn(s)), humanize.IBytes(need.MemoryBytes))
	case free.GetCpus() < need.CPUs:
		return fmt.Errorf("the server has %d CPUs free, and the machine needs %d (overcommit ratio %d)",
			free.GetCpus(), need.CPUs, record.CPUOvercommit(st.Cluster.GetSettings()))
	}
	return cmp.Or(CheckServerLabels(m, s), placement.CheckDedicated(st, m, s))
}

// CheckServerLabels returns an error if a server lacks a label that a machine requires.
func CheckServerLabels(m *catalogv1.Machine, s *argonv1.Server) error {
	return checkLabels(m.GetSpec().GetServerLabels(), s)
}

func checkLabels(wanted map[string]string, s *argonv1.Server) error {
	for _, key := range slices.Sorted(maps.Keys(wanted)) {
		if value, ok := s.GetMeta().GetLabels()[key]; !ok || value != wanted[key] {
			return fmt.Errorf("server %s lacks the required label %s=%s", s.GetMeta().GetName(), key, wanted[key])
		}
	}
	return nil
}

// CanSend reports whether a machine's guest is in a state in which it can be live-migrated. A Xen
// guest must run, because it takes part in its own migration.
func CanSend(m *catalogv1.Machine) bool {
	return record.Running(m) || record.PausedByRequest(m) && m.GetStatus().GetAcceleration() != argonv1.Acceleration_ACCELERATION_XEN
}

// Reassign moves a machine and its devices to another server in a ledger, for what-if placement.
func Reassign(l *placement.Ledger, m *catalogv1.Machine, serverID string) {
	next, st := proto.CloneOf(m), l.State()
	next.Assignment.ServerId, next.Assignment.Devices = serverID, placement.AllocateDevices(st, m, st.Servers.Get(serverID))
	l.PutMachine(next)
}

// checkSamePlatform returns an error if a live migration between two servers would change the
// guest's hypervisor or the architecture of its host.
func checkSamePlatform(p hardware.Platform, from, to *argonv1.Server) error {
	switch source, target := record.ServerArchitecture(from), record.ServerArchitecture(to); {
	case source != target:
		return fmt.Errorf("a live migration cannot cross architectures (from an %s server to an %s server): stop the machine to move it",
			record.FormatEnum(source), record.FormatEnum(target))
	case p.RunsOn(to):
		return nil
	case p.OnlyXen:
		return fmt.Errorf("the server lacks %s, and a live migration cannot cross hypervisors: stop the machine to move it",
			p.Requirement())
	}
	return fmt.Errorf("the server lacks %s", p.Requirement())
}
