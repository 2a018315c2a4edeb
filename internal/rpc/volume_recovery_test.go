package rpc

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// A restored record predates the end of a move to Ceph, and then a move back.
func TestPromoteAfterUnrecordedMoves(t *testing.T) {
	w, fake := withVolume(t, "db"), &fakeVolumes{}
	w.env.Volumes = fake
	w.loseServer("B")
	_, err := w.store.ChangeCluster(t.Context(), func(c *argonv1.Cluster) { c.Recovered = timestamppb.New(time.Now().Add(time.Hour)) })
	w.must(err)
	w.updateVolume("db", func(v *catalogv1.Volume) {
		v.Move, v.RbdImages = &argonv1.VolumeMove{Store: "big", Attempt: 1}, []*argonv1.RbdImage{{Name: "i", Store: "big"}}
		mirror.BeginRecovery(v)
		mirror.StartHistory(v, time.Now())
		fake.found = []*argonv1.FoundReplica{{
			VolumeId: v.GetMeta().GetId(), ReplicaId: 9, SizeBytes: v.GetSizeBytes(), Disk: record.MainDisk, Complete: true, RosterGeneration: 50,
		}}
	})
	for _, step := range []struct{ promoted, store string }{{"big", "big"}, {"a", "mirror"}} {
		res, err := call(t, w.volumes.PromoteReplica, &argonv1.PromoteReplicaRequest{Volume: "db", Server: step.promoted, AcceptLoss: true})
		w.must(err)
		if s := res.GetVolume().GetStatus(); s.GetStore() != step.store || s.GetMove() != nil {
			t.Errorf("after the promotion of %s: %v", step.promoted, s)
		}
	}
}
