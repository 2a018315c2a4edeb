package cluster

import (
	"bytes"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// TestRestoreOfAttachedVolumeKeepsChecksumsValid restores the same catalog backup twice, and checks
// that checksum-verified reads of a volume still succeed. After a backup, a primary can advance the
// volume's generation without starting a new epoch. The restored catalog then cannot tell that the
// replicas hold regions from newer generations.
func TestRestoreOfAttachedVolumeKeepsChecksumsValid(t *testing.T) {
	t.Parallel()
	const size = layer.RegionSize
	replicas, err := replica.Open(replica.Options{FS: layer.OS{}, Dir: t.TempDir(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	mustSucceed(t, err)
	t.Cleanup(func() { _ = replicas.Close() })
	mustSucceed(t, errorOf(replicas.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: size})))
	r, err := replicas.Get("v", 1)
	mustSucceed(t, err)

	w := newTestCluster(t)
	s := w.first()
	mustSucceed(t, s.member.Store().Volumes.Create(t.Context(), &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "v", Name: "v"}, SizeBytes: size,
		Replicas: []*argonv1.Replica{{Id: 1, ServerId: s.member.ID(), State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC}},
	}))
	file := filepath.Join(t.TempDir(), "backup")
	for restores := range 3 {
		v, err := s.member.Store().Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
			if v.GetRecovery() != nil {
				mirror.Survey{}.Rebuild(v, mirror.Report{FoundReplica: r.Report(), ServerID: s.member.ID()}, time.Now())
			}
			return errorOf(mirror.Take(v, volume.Primary{ServerID: s.member.ID()}, time.Now()))
		})
		mustSucceed(t, err)
		session, _, err := r.Seal(v.GetEpoch(), "s")
		mustSucceed(t, err)
		data := bytes.Repeat([]byte{byte(restores + 1)}, size)
		mustSucceed(t, session.WriteAt(data, 0, v.GetGeneration(), true))
		if err := session.ReadAt(data, 0); err != nil {
			t.Errorf("read after %d restores: %v", restores, err)
		}
		if restores == 2 {
			break
		}
		if restores == 0 {
			s.backup(file)
		}
		// The primary advances the generation, writes, advances it again, and scrubs.
		mustSucceed(t, session.WriteAt(data, 0, v.GetGeneration()+5, true))
		mustSucceed(t, session.Sums(0, 0, size, make([]wire.Sum, 1)))
		s.down()
		s.recover(file)
	}
}
