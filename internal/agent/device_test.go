package agent

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// spareVolume creates a volume that belongs to no machine, with a replica on each of the given
// servers.
func (w *testCluster) spareVolume(id string, on ...string) {
	w.t.Helper()
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: id, Name: id}, SizeBytes: gib, DesiredReplicas: uint32(len(on)), NextReplicaId: uint32(len(on) + 1)}
	for i, s := range on {
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: s, State: argonv1.ReplicaState_REPLICA_STATE_CREATING})
	}
	if err := w.store.Volumes.Create(w.t.Context(), v); err != nil {
		w.t.Fatal(err)
	}
}

// updateMachine updates the machine's record the way the API does.
func (w *testCluster) updateMachine(change func(*catalogv1.Machine)) {
	w.t.Helper()
	_, err := w.store.Machines.Update(w.t.Context(), "m", func(m *catalogv1.Machine) error {
		change(m)
		return nil
	})
	if err != nil {
		w.t.Fatal(err)
	}
}

// waitForDisks waits until the guest has exactly the given disks, which map volume IDs to slots,
// and no device change is pending.
func (w *testCluster) waitForDisks(want map[string]int) {
	w.t.Helper()
	w.untilHosts("guest has the expected disks", func(h *host) bool {
		m := w.view.State().Machines.Get("m")
		if m.GetAssignment().GetServerId() != h.id && m.GetAssignment().GetServerId() != "" {
			return true
		}
		if h.guest() == nil || !record.PendingChange(m).None() {
			return false
		}
		got := h.guest().Spec().Disks
		return len(got) == len(want) && !slices.ContainsFunc(got, func(d hypervisor.Disk) bool {
			slot, ok := want[d.Export]
			return !ok || slot != d.Slot
		})
	})
}

func withDiskAttached(id string) func(*catalogv1.Machine) {
	return func(m *catalogv1.Machine) { m.Spec.VolumeIds = append(m.Spec.VolumeIds, id) }
}

func withDiskDetaching(id string) func(*catalogv1.Machine) {
	return func(m *catalogv1.Machine) { m.Run.Detaching = append(m.Run.Detaching, id) }
}

// Disks are hot-plugged and unplugged while the guest runs. A disk keeps its slot across live
// migration and resume from a checkpoint, and its volume is detached once the guest releases it.
func TestDiskHotplug(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.spareVolume("x", "a", "b")
	w.spareVolume("y", "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.updateMachine(withDiskAttached("x"))
	w.waitForDisks(map[string]int{"v": 0, "x": 1})
	w.updateMachine(withDiskAttached("y"))
	w.waitForDisks(map[string]int{"v": 0, "x": 1, "y": 2})
	w.updateMachine(withDiskDetaching("x"))
	w.waitForDisks(map[string]int{"v": 0, "y": 2})
	w.until("x detached", func(st *catalog.State) bool {
		x := st.Volumes.Get("x")
		return x.GetAttachment() == nil && x.GetClean() && !slices.Contains(st.Machines.Get("m").GetSpec().GetVolumeIds(), "x")
	})

	// Disks keep their slots after a migration and a daemon restart on the target.
	if r := w.waitMigrationEnded(w.migrate("c")); r.GetFailure() != "" {
		t.Fatalf("migration failed: %v", r)
	}
	w.waitForDisks(map[string]int{"v": 0, "y": 2})
	w.hosts["c"].crash()
	w.hosts["c"].start()
	w.updateMachine(withDiskAttached("x"))
	w.waitForDisks(map[string]int{"v": 0, "x": 1, "y": 2})
	if w.waitRunning(0).GetStatus().GetStarts() != 1 {
		t.Errorf("machine was started %d times", w.waitRunning(0).GetStatus().GetStarts())
	}

	// Disks keep their slots across suspend and resume.
	w.updateMachine(withDiskDetaching("x"))
	w.waitForDisks(map[string]int{"v": 0, "y": 2})
	w.checkpoint(forSuspend)
	w.until("suspended", unassignedInState(stateSuspended))
	w.setDesired(wantRunning)
	w.waitForDisks(map[string]int{"v": 0, "y": 2})

	// After a failover the machine boots again, with its disks in consecutive slots.
	lost := w.waitRunning(0)
	w.hosts[lost.GetAssignment().GetServerId()].kill()
	w.waitRunning(lost.GetAssignment().GetEpoch())
	w.waitForDisks(map[string]int{"v": 0, "y": 1})
	w.waitForSingleGuest()
}

// A guest that refuses to release a disk keeps it, and the machine's status reports that. The
// volume stays attached to the machine. The unplug is retried, and stopping the machine completes
// it.
func TestGuestRefusesDiskUnplug(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.spareVolume("x", "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.updateMachine(withDiskAttached("x"))
	w.waitForDisks(map[string]int{"v": 0, "x": 1})
	on := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()]
	on.guest().HoldDevices(true)
	w.updateMachine(withDiskDetaching("x"))
	st := w.until("refusal reported", func(st *catalog.State) bool {
		return strings.Contains(st.Machines.Get("m").GetStatus().GetDevicesDetail(), "disk x: guest did not release the device")
	})
	if m := st.Machines.Get("m"); !slices.Contains(m.GetSpec().GetVolumeIds(), "x") || st.Volumes.Get("x").GetAttachment().GetMachineId() != "m" {
		t.Errorf("machine is %v; volume is %v", m, st.Volumes.Get("x"))
	}
	// The machine migrates with the disk still attached.
	other := map[string]string{"a": "b", "b": "a"}[on.id]
	if r := w.waitMigrationEnded(w.migrate(other)); r.GetFailure() != "" {
		t.Fatalf("migration failed: %v", r)
	}
	guest := w.hosts[other].guest()
	w.waitForDisks(map[string]int{"v": 0}) // The new guest releases the disk.
	w.until("x detached", func(st *catalog.State) bool {
		return st.Volumes.Get("x").GetAttachment() == nil && !slices.Contains(st.Machines.Get("m").GetSpec().GetVolumeIds(), "x") && st.Machines.Get("m").GetStatus().GetDevicesDetail() == ""
	})
	w.updateMachine(withDiskAttached("x"))
	w.waitForDisks(map[string]int{"v": 0, "x": 1})
	guest.HoldDevices(true)
	w.updateMachine(withDiskDetaching("x"))
	w.until("refusal reported", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetDevicesDetail() != "" })
	w.setDesired(argonv1.DesiredState_DESIRED_STATE_STOPPED)
	w.until("x detached", func(st *catalog.State) bool {
		return st.Volumes.Get("x").GetAttachment() == nil && !slices.Contains(st.Machines.Get("m").GetSpec().GetVolumeIds(), "x") && st.Machines.Get("m").GetAssignment().GetServerId() == ""
	})
}

// A guest that refuses to release memory keeps it, and the machine's status reports that. It
// migrates with its actual memory size, not the desired one.
func TestGuestRefusesMemoryUnplug(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.setDesired(wantStopped)
	w.until("stopped", unassignedInState(stateStopped))
	w.updateMachine(func(m *catalogv1.Machine) { m.Spec.MaxCpus, m.Spec.MaxMemoryBytes = 2, 2*gib })
	w.setDesired(wantRunning)
	on := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()]
	has := func(memory uint64, detail string) {
		t.Helper()
		w.until("guest has the expected size", func(st *catalog.State) bool {
			m := st.Machines.Get("m")
			h := m.GetAssignment().GetActiveHardware()
			return h.GetCpus() == 2 && h.GetMemoryBytes() == memory && m.GetStatus().GetDevicesDetail() == detail
		})
	}
	w.updateMachine(func(m *catalogv1.Machine) { m.Spec.Cpus, m.Spec.MemoryBytes = 2, 2*gib })
	has(2*gib, "")
	on.guest().HoldDevices(true)
	w.updateMachine(func(m *catalogv1.Machine) { m.Spec.MemoryBytes = gib })
	has(2*gib, hypervisor.ErrRefused.Error())

	other := w.hosts[map[string]string{"a": "b", "b": "a"}[on.id]]
	var arrives atomic.Pointer[hypervisor.Spec]
	w.setTransfer(func(_ context.Context, step string) error {
		if step == "send" {
			spec := other.guest().Spec()
			arrives.Store(&spec)
		}
		return nil
	})
	if r := w.waitMigrationEnded(w.migrate(other.id)); r.GetFailure() != "" {
		t.Fatalf("migration failed: %v", r)
	}
	if s := arrives.Load(); s.CPUs != 2 || s.MemoryBytes != 2*gib || s.Hotplug.BootMemoryBytes != gib {
		t.Errorf("unexpected guest spec on the target: %+v", s)
	}
	has(gib, "") // The new guest releases the memory.
}

// An interrupted hotplug can leave a disk that the machine's record lists as active but that the
// guest does not have. Such a disk is removed from the record and then plugged in again.
func TestInterruptedDiskHotplug(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.spareVolume("x", "a", "b")
	w.create(2, "a", "b")
	on := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()]
	on.crash()
	w.updateMachine(func(m *catalogv1.Machine) {
		h := record.EffectiveHardware(m)
		h.Disks = append(h.Disks, &argonv1.Device{Id: "x", Slot: 5})
		m.Assignment.ActiveHardware, m.Spec.VolumeIds = h, append(m.Spec.VolumeIds, "x")
	})
	on.start()
	w.waitForDisks(map[string]int{"v": 0, "x": 1})
	w.until("slot recorded", func(st *catalog.State) bool {
		disks := record.EffectiveHardware(st.Machines.Get("m")).GetDisks()
		return len(disks) == 2 && disks[1].GetSlot() == 1
	})
}
