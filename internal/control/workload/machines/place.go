// Package machines has what sets machines apart from other workloads when they are placed:
// what they demand of a server, and the checkpoints that they can go on from.
//
// What lives here: pure functions on the catalog's records. What must not: I/O, clocks, and
// what is to be done about a machine (controller, agent).
package machines

import (
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// Demand is what a machine demands of the server that it is to start on next. One that goes
// on from a checkpoint needs the acceleration that its memory is of, and may have been told
// where to.
func Demand(st *catalog.State, m *argonv1.Machine) placement.Demand {
	at := m.GetAssignment().GetServerId()
	recorded := st.Machines.Get(m.GetMeta().GetId()) // m may be what it is to become
	if recorded == nil {
		recorded = m
	}
	d := placement.Demand{
		Need: placement.NeedOf(m), KVM: m.GetSpec().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM,
		Networks: record.InNetwork(m), LANs: lans(st, m), Outside: outside(st, m),
		Apart: m.GetSpec().GetAntiAffinity(), Together: m.GetSpec().GetAffinity(), TPM: hardware.TPM(m.GetSpec().GetModel()),
		Volumes: m.GetSpec().GetVolumeIds(), First: m.GetRun().GetStartOn(), At: at, Held: placement.NeedOf(recorded),
		Level: level(st, m), Trusted: m.GetSpec().GetContainer().GetBus(),
	}
	if c := m.GetInstanceOf(); c != nil {
		g := st.Apps.Get(c.GetAppId())
		d.App, d.On, d.Zone, d.Labels = c.GetAppId(), c.GetServerId(), g.GetSpec().GetZone(), g.GetSpec().GetServerLabels()
	}
	if resume := m.GetRun().GetResume(); resume != nil {
		memory := st.Checkpoints.Get(resume.GetCheckpointId())
		d.KVM = d.KVM || memory.GetPlatform().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM
		d.Started = memory.GetMachine().GetAssignment().GetActiveHardware()
		if to := resume.GetServerId(); placement.Alive(st, to) && to != at {
			d.On = to
		}
	}
	return d
}

// level is that of the processors which a machine is promised if it boots now. On a server that has less its
// guest would find less than its record says, and other processors after it has moved.
func level(st *catalog.State, m *argonv1.Machine) argonv1.CpuLevel {
	p := record.ProcessorSet(st.Cluster.GetSettings())
	if p == argonv1.CpuLevel_CPU_LEVEL_HOST || record.IsContainer(m) || m.GetRun().GetResume() != nil ||
		m.GetSpec().GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG {
		return argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED
	}
	return p
}

// lans are a machine's networks outside.
func lans(st *catalog.State, m *argonv1.Machine) (list []*argonv1.Bridged) {
	for _, i := range m.GetSpec().GetNetworks() {
		if lan := st.Networks.Get(i.GetNetworkId()).GetSpec().GetBridged(); lan != nil {
			list = append(list, lan)
		}
	}
	return list
}

// outside are the bridges by which addresses outside lead to a machine.
func outside(st *catalog.State, m *argonv1.Machine) (names []string) {
	for a := range st.AddressesTo(m.GetMeta().GetId()) {
		names = append(names, st.Networks.Get(a.GetSpec().GetNetworkId()).GetSpec().GetBridged().GetBridge())
	}
	return names
}

// Place chooses the server that a machine should start on next.
func Place(l *placement.Ledger, m *argonv1.Machine) (serverID string, err error) {
	serverID, err = l.Place(Demand(l.State(), m))
	if errors.Is(err, placement.ErrNoKVM) {
		err = fmt.Errorf("%w; create the machine with acceleration auto or tcg", err)
	}
	return serverID, err
}

// PlaceElsewhere chooses the server that a running machine should go to: as Place does,
// among the others that run guests on the acceleration that it runs on now.
func PlaceElsewhere(l *placement.Ledger, m *argonv1.Machine) (serverID string, err error) {
	if serverID, err = l.Place(ElsewhereDemand(l.State(), m)); err != nil {
		return "", fmt.Errorf("it can go nowhere: %w", err)
	}
	return serverID, nil
}

// ElsewhereDemand is what a running machine demands of the server that it should go to.
func ElsewhereDemand(st *catalog.State, m *argonv1.Machine) placement.Demand {
	moved := m
	if as := m.GetStatus().GetAcceleration(); m.GetSpec().GetAcceleration() != as {
		moved = proto.CloneOf(m)
		moved.Spec.Acceleration = as
	}
	d := Demand(st, moved)
	d.Started, d.Level = m.GetAssignment().GetActiveHardware(), argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED // it has its processors
	d.Not = []string{m.GetAssignment().GetServerId()}
	return d
}

// CanReceive says in one line why a running machine can't go to a server; nil
// if it can.
func CanReceive(st *catalog.State, m *argonv1.Machine, serverID string) error {
	away := placement.Reach(st, m.GetSpec().GetVolumeIds(), serverID) // by what its guest is about to be given, too
	m = record.AsStarted(m)                                           // the guest there has to be the same
	s, free, need := st.Servers.Get(serverID), placement.Free(st, serverID), placement.NeedOf(m)
	through, processor := lans(st, m), record.ProcessorFits(m.GetAssignment().GetActiveHardware(), s)
	missing := slices.IndexFunc(through, func(lan *argonv1.Bridged) bool { return !record.Leads(s, lan) })
	switch {
	case serverID == m.GetAssignment().GetServerId():
		return errors.New("it runs there already")
	case s.GetWitness():
		return errors.New("it is a witness, which runs no machines")
	case record.LacksRole(s, record.RoleCompute):
		return errors.New("it runs no machines: see `argon server set --roles`")
	case !placement.Alive(st, serverID):
		return errors.New("it is down")
	case s.GetDrain() != nil:
		return errors.New("it is drained, and takes no machines")
	case away != nil:
		return away
	case record.InNetwork(m) && !record.HasCapability(s, record.CapNetworks):
		return errors.New("the machine is in a network, which that server can't have")
	case missing >= 0:
		return fmt.Errorf("it has no %s, by which the machine is in its network", record.WayTo(through[missing]))
	case m.GetStatus().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && s.GetAcceleration() != argonv1.Acceleration_ACCELERATION_KVM:
		return errors.New("the machine runs on KVM, which that server can't give")
	case hardware.TPM(m.GetSpec().GetModel()) && !record.HasCapability(s, record.CapTPM):
		return errors.New("the machine has a TPM, which that server can't give: install swtpm there")
	case processor != nil:
		return processor
	case free.GetMemoryBytes() < need.MemoryOn(s):
		return fmt.Errorf("it has %s of memory free, and the machine needs %s, its %s and what running it takes",
			humanize.IBytes(free.GetMemoryBytes()), humanize.IBytes(need.MemoryOn(s)), humanize.IBytes(need.MemoryBytes))
	case free.GetCpus() < need.CPUs:
		return fmt.Errorf("it has %d CPUs free, and the machine needs %d (each CPU is promised to %d at most)",
			free.GetCpus(), need.CPUs, record.CPUOvercommit(st.Cluster.GetSettings()))
	}
	return nil
}
