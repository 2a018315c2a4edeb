package volume

import (
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file contains the pure functions that decide which server attaches a volume, and when.

// use is the purpose of an attachment.
type use uint8

const (
	unused use = iota
	// forMaintenance means that no machine or client is using the volume, but its primary has work
	// to do: a resync, snapshot, rollback, resize, scrub, move or restore.
	forMaintenance
	// forConnection means that a client is connected to the volume (`argon volume connect`).
	forConnection
	forMachine
	// forArrival means that a machine is migrating to this server. Only the volume's socket exists
	// here, and requests block.
	forArrival
)

// demand describes what needs a volume on this server.
type demand struct {
	use       use
	machineID string
	// guestRuns is true if the machine's guest already exists on this server.
	guestRuns bool
}

// volumeSeen is the observed state of a volume on this server.
type volumeSeen struct {
	// attached is the purpose for which the volume is attached on this server. If the volume is not
	// attached, attached.use equals the constant "unused".
	attached demand
	// The ready field is true once the attachment has served requests. The ended field is true once
	// the attachment is over.
	ready, ended bool
	// connections is the number of clients that are connected to the volume on this server.
	connections int
	// yielded is true if this server recently detached the volume because another server requested
	// it.
	yielded bool
	// handingOver is true if the volume's machine is about to resume on another server.
	handingOver bool
	// overdue is true if a local machine has waited releaseTimeout for a confined server to release
	// the volume.
	overdue bool
}

// volumeStep is the next action for a volume.
type volumeStep uint8

const (
	stepNone volumeStep = iota
	attach
	detach
	// drop discards an attachment that has ended.
	drop
	// stepRequestRelease asks another server to detach the volume, which that server has attached
	// only for background work such as a resync or scrub.
	stepRequestRelease
	// standBy creates the volume's socket for an incoming machine.
	standBy
	// stepClearAttachment clears a stale attachment from the record of a volume that is being
	// removed. A previous daemon on this server left the attachment behind, and no other server
	// would clear it.
	stepClearAttachment
)

func (s volumeStep) String() string {
	return [...]string{"leave", "attach", "detach", "drop", "request release", "stand by", "clear attachment"}[s]
}

// demandFor returns the purpose for which this server should have a volume attached. The disks of a
// guest on this server stay attached for as long as the guest exists. The guests map has an entry
// for each machine with a guest on this server, and the value reports whether that guest may keep
// running.
func demandFor(st *catalog.State, v *catalogv1.Volume, serverID string, seen volumeSeen, guests map[string]bool) demand {
	id := v.GetMeta().GetId()
	if seen.handingOver {
		return demand{}
	}
	if a := seen.attached; a.use == forMachine && hasKey(guests, a.machineID) && !releasedByGuest(st, id, a.machineID, guests) {
		return a
	}
	for _, m := range machinesOf(st, id) {
		if reconcile.MigratesTo(m, serverID) {
			return demand{use: forArrival, machineID: m.GetMeta().GetId()}
		}
		mayStay, hasGuest := guests[m.GetMeta().GetId()]
		if hasGuest && !mayStay {
			continue
		}
		wants := reconcile.AssignedTo(m, serverID) && record.ToRunHere(m) && !reconcile.AwaitsVerification(m)
		if hasGuest || wants {
			return demand{use: forMachine, machineID: m.GetMeta().GetId(), guestRuns: hasGuest}
		}
	}
	switch {
	case seen.connections > 0:
		return demand{use: forConnection}
	case shouldMaintain(st, v, serverID, seen):
		return demand{use: forMaintenance}
	}
	return demand{}
}

// releasedByGuest reports whether a local guest has released a volume, as shown by the machine's
// record.
func releasedByGuest(st *catalog.State, volumeID, machineID string, guests map[string]bool) bool {
	return guests[machineID] && !slices.Contains(st.Machines.Get(machineID).GetSpec().GetVolumeIds(), volumeID)
}

// nextForVolume returns the next step for a volume on this server. The string result describes
// anything that prevents attaching the volume.
func nextForVolume(
	st *catalog.State, v *catalogv1.Volume, serverID string, seen volumeSeen, want demand, guests map[string]bool,
	allowed bool,
) (step volumeStep, why string) {
	have := seen.attached
	switch {
	case have.use != unused && seen.ended:
		if have.use == forMachine && hasKey(guests, have.machineID) {
			return stepNone, "" // The guest must be killed first.
		}
		return drop, ""
	case have.use == unused && v.GetRemoving() && v.GetAttachment().GetServerId() == serverID:
		return stepClearAttachment, ""
	case have.use == forMaintenance && want.use == forConnection:
		return stepNone, "" // The attachment is reused: the catalog records both kinds alike, as attachments without a machine.
	case have.use == forArrival && hasKey(guests, have.machineID) && want.use == unused &&
		!releasedByGuest(st, v.GetMeta().GetId(), have.machineID, guests):
		return stepNone, "" // The guest must be killed first.
	case have.use != unused && !adoptsStandby(have, want) && (want.use != have.use || want.machineID != have.machineID):
		return detach, ""
	case have.use == unused && want.use == forArrival:
		return standBy, ""
	case have.use != want.use && want.use != unused:
		if !allowed {
			return stepNone, "this server is waiting for its lease"
		}
		if why := attachBlockedReason(st, v, serverID, want, seen.overdue); why != "" {
			return stepNone, why
		}
		if isPreemptible(st, v) && v.GetAttachment().GetServerId() != serverID && !seen.overdue {
			return stepRequestRelease, ""
		}
		return attach, ""
	}
	return stepNone, ""
}

// adoptsStandby reports whether a new attachment should take over the volume's standby, which is
// the socket that was prepared for an incoming migration. This is the case once the migrating
// machine has arrived on this server.
func adoptsStandby(have, want demand) bool {
	return have.use == forArrival && want.use == forMachine && have.machineID == want.machineID
}

// attachBlockedReason returns why a volume cannot be attached on this server now, or "" if it can.
//
// A detached volume can be attached. An attached volume can be taken over from a crashed daemon on
// this server, from a lost server, or from a server whose machine has been reassigned here. A
// volume cannot be taken from a live server that is using it. The exception is a server that has
// failed to release the volume within releaseTimeout.
func attachBlockedReason(st *catalog.State, v *catalogv1.Volume, serverID string, want demand, overdue bool) string {
	name := v.GetMeta().GetName()
	if v.GetRemoving() {
		return fmt.Sprintf("volume %s is being removed", name)
	}
	if want.use == forMachine && record.StandbyHolds(st.Machines.Get(want.machineID)) {
		return "the machine's standby must first be removed" // It would not learn of the writes through a new attachment.
	}
	if why := driver.For(v).AttachBlocker(st, v, serverID); why != "" {
		return why
	}
	if err := driver.CheckClient(st, v, serverID); err != nil && want.use == forConnection {
		return err.Error() // The connection would hold up a move to Ceph.
	}
	a := v.GetAttachment()
	if a == nil || overdue || a.GetServerId() == serverID || !placement.Alive(st, a.GetServerId()) {
		return ""
	}
	if want.use == forMachine && a.GetMachineId() == want.machineID {
		return ""
	}
	other := st.Servers.Get(a.GetServerId()).GetMeta().GetName()
	if m := st.Machines.Get(a.GetMachineId()); m != nil {
		return fmt.Sprintf("volume %s is attached on server %s for machine %s", name, other, m.GetMeta().GetName())
	}
	if isPreemptible(st, v) {
		// The other server attached the volume only for background work, such as a resync, and
		// detaches it on request.
		return ""
	}
	return fmt.Sprintf("volume %s is attached on server %s, by an NBD connection, an export or an import", name, other)
}

// isPreemptible reports whether a live server has a volume attached only for background work, such
// as a resync or scrub. That server detaches the volume when another server needs it.
func isPreemptible(st *catalog.State, v *catalogv1.Volume) bool {
	a := v.GetAttachment()
	return record.ForMaintenance(a) && placement.Alive(st, a.GetServerId())
}

// shouldMaintain reports whether this server should attach an unused volume for background work. A
// volume needs such work if it was not detached cleanly, or if it needs a primary for a task such
// as a resync or scrub.
//
// Only one server does this work. If a server already has the volume attached, that server does it.
// Otherwise the volume's store chooses the server. The attachment is kept at least until it is
// ready, because detaching earlier would discard its progress.
func shouldMaintain(st *catalog.State, v *catalogv1.Volume, serverID string, seen volumeSeen) bool {
	if v.GetRemoving() || v.GetRecovery() != nil || seen.yielded {
		return false
	}
	a, used := v.GetAttachment(), inUse(st, v)
	if seen.attached.use == unused && a.GetServerId() == serverID && placement.Alive(st, serverID) {
		// The attachment in the volume's record is left over from a crashed daemon or a canceled
		// attach on this server. The only way to clear it is to attach the volume and then detach
		// it. Attach even if another server has requested the volume, or a machine waits for it. A machine
		// takes over only its own attachment.
		return !used || a.GetMachineId() == ""
	}
	if by := a.GetRequestedBy(); used || by != "" && by != serverID && placement.Alive(st, by) {
		return false
	}
	work := hasWork(st, v)
	if seen.attached.use != unused {
		return work || seen.attached.use == forMaintenance && !seen.ready
	}
	if a != nil && placement.Alive(st, a.GetServerId()) {
		return false
	}
	return (work || a != nil || !record.Clean(v)) && driver.For(v).MaintenanceServer(st, v) == serverID
}

// hasWork reports whether a volume's record shows work that only a primary can do. For a volume
// that was never attached, the work waits until all replicas exist, because a replica that is
// created after the first attachment needs a resync.
func hasWork(st *catalog.State, v *catalogv1.Volume) bool {
	creating := func(r *argonv1.Replica) bool {
		return record.BeingCreated(r) && placement.Alive(st, r.GetServerId())
	}
	if v.GetEpoch() == 0 && slices.ContainsFunc(v.GetReplicas(), creating) {
		return false
	}
	behind := slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC && !r.GetRetiring() && placement.Alive(st, r.GetServerId())
	})
	snapshotRequested := slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool {
		return s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING
	})
	return behind || snapshotRequested || v.GetRollbackTo() != 0 || record.Growing(v) || record.ScrubPending(v) ||
		v.GetMove() != nil || v.GetRestore() != nil
}

// inUse reports whether the volume is a disk of a machine that is assigned to a server.
func inUse(st *catalog.State, v *catalogv1.Volume) bool {
	return slices.ContainsFunc(machinesOf(st, v.GetMeta().GetId()), func(m *catalogv1.Machine) bool {
		return m.GetAssignment().GetServerId() != ""
	})
}

// machinesOf returns the machines that have the volume as a disk, oldest first.
func machinesOf(st *catalog.State, volumeID string) []*catalogv1.Machine {
	return slices.Collect(st.MachinesOf(volumeID))
}

func hasKey[K comparable, V any](m map[K]V, k K) bool {
	_, ok := m[k]
	return ok
}
