package agent

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// A clone is flattened in the background, after which its image can be removed.
func TestFlattening(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	for _, s := range []string{"a", "b"} {
		w.hosts[s].mu.Lock()
		w.hosts[s].images["i"] = true
		w.hosts[s].mu.Unlock()
	}
	image := &catalogv1.Image{Meta: &argonv1.Meta{Id: "i", Name: "i"}, SizeBytes: gib, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b", Ready: true}}}
	v := &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "v", Name: "v"}, SizeBytes: gib, DesiredReplicas: 2, NextReplicaId: 3, Base: &argonv1.Base{ImageId: "i"},
		Replicas: []*argonv1.Replica{
			{Id: 1, ServerId: "a", State: argonv1.ReplicaState_REPLICA_STATE_CREATING},
			{Id: 2, ServerId: "b", State: argonv1.ReplicaState_REPLICA_STATE_CREATING},
		},
	}
	if err := w.store.Txn().Create(image).Create(v).Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.until("replicas created from the image", func(st *catalog.State) bool {
		v := st.Volumes.Get("v")
		return allInSync(v, 2) && v.GetReplicas()[0].GetBased() && v.GetReplicas()[1].GetBased()
	})
	err := w.store.Images.Create(t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Id: "j", Name: "j"}})
	if err != nil {
		t.Fatal(err)
	}
	_, err = w.store.Images.Update(t.Context(), "i", func(i *catalogv1.Image) error { i.Removing = true; return nil })
	if err != nil {
		t.Fatal(err)
	}
	_, err = w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error { v.Base.Flattening = true; return nil })
	if err != nil {
		t.Fatal(err)
	}
	st := w.until("flattened and image removed", func(st *catalog.State) bool {
		return st.Volumes.Get("v").GetBase() == nil && st.Images.Get("i") == nil
	})
	if got := st.Volumes.Get("v"); got.GetEpoch() == 0 || !allInSync(got, 2) {
		t.Errorf("volume after flattening: %v", got)
	}
	w.untilHosts("image deleted", func(h *host) bool { return !h.images["i"] })
}

// Snapshots that are no longer in the volume's record are deleted locally and their space is
// reclaimed. A snapshot is kept as long as a clone reads from it.
func TestRemovedSnapshotsAreDeleted(t *testing.T) {
	w := newTestCluster(t, "a")
	h := w.hosts["a"]
	h.mu.Lock()
	(*fakeReplicas)(h).content("v", 1).snapshots = []uint32{1, 2, 3, 4}
	(*fakeReplicas)(h).content("v", 1).inUse = 1
	h.mu.Unlock()
	w.create(1, "a")
	w.waitRunning(0)
	_, err := w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
		v.NextSnapshotId = 4
		v.Snapshots = []*argonv1.Snapshot{{Id: 2, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{1}}}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	holds := func(snapshots ...uint32) func(*host) bool {
		return func(h *host) bool {
			c := (*fakeReplicas)(h).content("v", 1)
			return slices.Equal(c.snapshots, snapshots) && c.toCompact == 0
		}
	}
	w.untilHosts("unused snapshot deleted and compacted", holds(1, 2, 4))
	h.mu.Lock()
	(*fakeReplicas)(h).content("v", 1).inUse = 0
	h.mu.Unlock()
	w.untilHosts("all removed snapshots deleted and compacted", holds(2, 4))
}

func TestUsageIsReported(t *testing.T) {
	w := newTestCluster(t, "a")
	w.until("measured", func(st *catalog.State) bool { return st.Usage.Get("a").GetFreeBytes() == 50*gib })
}

// An attach for maintenance is canceled when a machine that uses the volume is placed, but may already be in the record.
func TestCanceledMaintenanceDoesNotBlockAMachine(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	epoch := w.waitRunning(0).GetAssignment().GetEpoch()
	w.setDesired(wantStopped)
	w.until("placed while the record names another server", func(st *catalog.State) bool {
		m, v := proto.CloneOf(st.Machines.Get("m")), proto.CloneOf(st.Volumes.Get("v"))
		if !unassignedInState(stateStopped)(st) || v.GetAttachment() != nil {
			return false
		}
		m.Run.Desired, m.Assignment.ServerId, m.Assignment.Epoch = wantRunning, "a", epoch+1
		v.Attachment, v.Epoch = &argonv1.Attachment{ServerId: "b"}, v.GetEpoch()+1
		return w.store.Txn().Put(m).Put(v).Commit(t.Context()) == nil
	})
	w.waitRunning(epoch)
}
