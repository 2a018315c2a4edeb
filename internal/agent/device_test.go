package agent

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// spareVolume makes a volume that is no machine's, in sync on two servers.
func (w *world) spareVolume(id string, on ...string) {
	w.t.Helper()
	v := &argonv1.Volume{Meta: &argonv1.Meta{Id: id, Name: id}, SizeBytes: gib, DesiredReplicas: uint32(len(on)), NextReplicaId: uint32(len(on) + 1)}
	for i, s := range on {
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: s, State: argonv1.ReplicaState_REPLICA_STATE_CREATING})
	}
	if err := w.store.Volumes.Create(w.t.Context(), v); err != nil {
		w.t.Fatal(err)
	}
}

// set changes the machine's record as the API does.
func (w *world) set(change func(*argonv1.Machine)) {
	w.t.Helper()
	_, err := w.store.Machines.Update(w.t.Context(), "m", func(m *argonv1.Machine) error {
		change(m)
		return nil
	})
	if err != nil {
		w.t.Fatal(err)
	}
}

// has waits until the machine's guest has these disks, by volume and slot, and
// nothing is left to change.
func (w *world) has(want map[string]int) {
	w.t.Helper()
	w.untilHosts("the guest has its disks", func(h *host) bool {
		m := w.view.State().Machines.Get("m")
		if m.GetAssignment().GetServerId() != h.id && m.GetAssignment().GetServerId() != "" {
			return true
		}
		if h.guest() == nil || !record.Changing(m).None() {
			return false
		}
		got := h.guest().Spec().Disks
		return len(got) == len(want) && !slices.ContainsFunc(got, func(d hypervisor.Disk) bool {
			slot, ok := want[d.Export]
			return !ok || slot != d.Slot
		})
	})
}

func getsDisk(id string) func(*argonv1.Machine) {
	return func(m *argonv1.Machine) { m.Spec.VolumeIds = append(m.Spec.VolumeIds, id) }
}

func letGoOfDisk(id string) func(*argonv1.Machine) {
	return func(m *argonv1.Machine) { m.Run.Detaching = append(m.Run.Detaching, id) }
}

// A guest that runs is given disks and lets go of others. A disk keeps its place on
// the way to another server and when the machine goes on from a checkpoint, and is
// held by nobody once the guest has let go of it.
func TestDisksComeAndGo(t *testing.T) {
	w := newWorld(t, "a", "b", "c")
	w.spareVolume("x", "a", "b")
	w.spareVolume("y", "a", "b")
	w.create(2, "a", "b")
	w.runs(0)
	w.set(getsDisk("x"))
	w.has(map[string]int{"v": 0, "x": 1})
	w.set(getsDisk("y"))
	w.has(map[string]int{"v": 0, "x": 1, "y": 2})
	w.set(letGoOfDisk("x"))
	w.has(map[string]int{"v": 0, "y": 2})
	w.until("x is free", func(st *catalog.State) bool {
		x := st.Volumes.Get("x")
		return x.GetAttachment() == nil && x.GetClean() && !slices.Contains(st.Machines.Get("m").GetSpec().GetVolumeIds(), "x")
	})

	// The guest there has each in the place that it has here; its daemon is another.
	if r := w.ended(w.migrate("c")); r.GetFailure() != "" {
		t.Fatalf("the way: %v", r)
	}
	w.has(map[string]int{"v": 0, "y": 2})
	w.hosts["c"].crash()
	w.hosts["c"].start()
	w.set(getsDisk("x"))
	w.has(map[string]int{"v": 0, "x": 1, "y": 2})
	if w.runs(0).GetStatus().GetStarts() != 1 {
		t.Errorf("it was started %d times", w.runs(0).GetStatus().GetStarts())
	}

	// Saved with all three, and woken with them.
	w.set(letGoOfDisk("x"))
	w.has(map[string]int{"v": 0, "y": 2})
	w.checkpoint(forSuspend)
	w.until("suspended", atRest(stateSuspended))
	w.want(wantRunning)
	w.has(map[string]int{"v": 0, "y": 2})

	// Its server is lost: it is started anew, where its disks are one behind the other.
	lost := w.runs(0)
	w.hosts[lost.GetAssignment().GetServerId()].kill()
	w.runs(lost.GetAssignment().GetEpoch())
	w.has(map[string]int{"v": 0, "y": 1})
	w.oneRuns()
}

// A guest that does not let go of a disk keeps it, and its machine says so; another
// can't have the volume. It is asked again, and a stop settles it.
func TestGuestClingsToADisk(t *testing.T) {
	w := newWorld(t, "a", "b")
	w.spareVolume("x", "a", "b")
	w.create(2, "a", "b")
	w.runs(0)
	w.set(getsDisk("x"))
	w.has(map[string]int{"v": 0, "x": 1})
	on := w.hosts[w.runs(0).GetAssignment().GetServerId()]
	on.guest().Cling(true)
	w.set(letGoOfDisk("x"))
	st := w.until("it says so", func(st *catalog.State) bool {
		return strings.Contains(st.Machines.Get("m").GetStatus().GetDevicesDetail(), "disk x: the guest does not let go of it")
	})
	if m := st.Machines.Get("m"); !slices.Contains(m.GetSpec().GetVolumeIds(), "x") || st.Volumes.Get("x").GetAttachment().GetMachineId() != "m" {
		t.Errorf("the machine is %v, and the volume %v", m, st.Volumes.Get("x"))
	}
	// It goes to another server with the disk.
	other := map[string]string{"a": "b", "b": "a"}[on.id]
	if r := w.ended(w.migrate(other)); r.GetFailure() != "" {
		t.Fatalf("the way: %v", r)
	}
	guest := w.hosts[other].guest()
	w.has(map[string]int{"v": 0}) // this one does not cling
	w.until("x is free", func(st *catalog.State) bool {
		return st.Volumes.Get("x").GetAttachment() == nil && !slices.Contains(st.Machines.Get("m").GetSpec().GetVolumeIds(), "x") && st.Machines.Get("m").GetStatus().GetDevicesDetail() == ""
	})
	w.set(getsDisk("x"))
	w.has(map[string]int{"v": 0, "x": 1})
	guest.Cling(true)
	w.set(letGoOfDisk("x"))
	w.until("it says so", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetDevicesDetail() != "" })
	w.want(argonv1.DesiredState_DESIRED_STATE_STOPPED)
	w.until("x is free", func(st *catalog.State) bool {
		return st.Volumes.Get("x").GetAttachment() == nil && !slices.Contains(st.Machines.Get("m").GetSpec().GetVolumeIds(), "x") && st.Machines.Get("m").GetAssignment().GetServerId() == ""
	})
}

// A guest that does not give memory back keeps it, and its machine says so. It goes to another server with
// what it has, not with what is wanted.
func TestGuestClingsToMemory(t *testing.T) {
	w := newWorld(t, "a", "b")
	w.create(2, "a", "b")
	w.runs(0)
	w.want(wantStopped)
	w.until("stopped", atRest(stateStopped))
	w.set(func(m *argonv1.Machine) { m.Spec.MaxCpus, m.Spec.MaxMemoryBytes = 2, 2*gib })
	w.want(wantRunning)
	on := w.hosts[w.runs(0).GetAssignment().GetServerId()]
	has := func(memory uint64, detail string) {
		t.Helper()
		w.until("it has its size", func(st *catalog.State) bool {
			m := st.Machines.Get("m")
			h := m.GetAssignment().GetActiveHardware()
			return h.GetCpus() == 2 && h.GetMemoryBytes() == memory && m.GetStatus().GetDevicesDetail() == detail
		})
	}
	w.set(func(m *argonv1.Machine) { m.Spec.Cpus, m.Spec.MemoryBytes = 2, 2*gib })
	has(2*gib, "")
	on.guest().Cling(true)
	w.set(func(m *argonv1.Machine) { m.Spec.MemoryBytes = gib })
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
	if r := w.ended(w.migrate(other.id)); r.GetFailure() != "" {
		t.Fatalf("the way: %v", r)
	}
	if s := arrives.Load(); s.CPUs != 2 || s.MemoryBytes != 2*gib || s.Room.BootMemoryBytes != gib {
		t.Errorf("the guest there is made of %+v", s)
	}
	has(gib, "") // this one does not cling
}

// What the record says that the guest does not have is taken off it, and given to it
// once more: whoever was about to is gone.
func TestCutShortWhileADiskIsGiven(t *testing.T) {
	w := newWorld(t, "a", "b")
	w.spareVolume("x", "a", "b")
	w.create(2, "a", "b")
	on := w.hosts[w.runs(0).GetAssignment().GetServerId()]
	on.crash()
	w.set(func(m *argonv1.Machine) {
		h := record.InForce(m)
		h.Disks = append(h.Disks, &argonv1.Device{Id: "x", Slot: 5})
		m.Assignment.ActiveHardware, m.Spec.VolumeIds = h, append(m.Spec.VolumeIds, "x")
	})
	on.start()
	w.has(map[string]int{"v": 0, "x": 1})
	w.until("it is recorded", func(st *catalog.State) bool {
		disks := record.InForce(st.Machines.Get("m")).GetDisks()
		return len(disks) == 2 && disks[1].GetSlot() == 1
	})
}
