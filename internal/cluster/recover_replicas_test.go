package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// These constants identify the replicas of the test volume. staleReplica leaves the in-sync set
// after the catalog backup is taken, and therefore misses a write.
const staleReplica, currentReplica, noReplica uint32 = 1, 2, 0

// mirroredVolume is a volume with two real replicas, whose record is in a test server's catalog. It
// also implements the Catalog, View and Dialer interfaces that mirror.Attach needs.
type mirroredVolume struct {
	t           *testing.T
	server      *testServer
	id          string
	replicas    map[uint32]*replica.Replica
	unreachable atomic.Uint32
	resynced    chan struct{}
	attachment  *mirror.Attachment
}

func newMirroredVolume(t *testing.T, s *testServer, id string) *mirroredVolume {
	t.Helper()
	m := &mirroredVolume{t: t, server: s, id: id, replicas: map[uint32]*replica.Replica{}, resynced: make(chan struct{}, 1)}
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: id, Name: id}, SizeBytes: layer.RegionSize}
	for _, n := range []uint32{staleReplica, currentReplica} {
		store, err := replica.Open(replica.Options{FS: layer.OS{}, Dir: t.TempDir(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
		mustSucceed(t, err)
		t.Cleanup(func() { _ = store.Close() })
		info, err := store.Create(replica.CreateSpec{VolumeID: id, ReplicaID: n, Size: layer.RegionSize})
		mustSucceed(t, err)
		m.replicas[n], err = store.Get(id, n)
		mustSucceed(t, err)
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: n, ServerId: fmt.Sprint("s", n), Incarnation: info.Incarnation, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC,
		})
	}
	mustSucceed(t, s.member.Store().Volumes.Create(t.Context(), v))
	return m
}

func (m *mirroredVolume) UpdateVolume(ctx context.Context, id string, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error) {
	return m.server.member.Store().Volumes.Update(ctx, id, change)
}

func (m *mirroredVolume) GetVolume(ctx context.Context, id string) (*catalogv1.Volume, error) {
	return m.server.member.Store().Volumes.Get(ctx, id)
}

func (*mirroredVolume) Volume(string) *catalogv1.Volume       { return nil }
func (*mirroredVolume) ServerAlive(string) bool               { return true }
func (*mirroredVolume) VolumeChanged(string) <-chan struct{}  { return nil }
func (*mirroredVolume) Timeout(d time.Duration) time.Duration { return d }

func (m *mirroredVolume) Dial(_ context.Context, _ *catalogv1.Volume, r *argonv1.Replica, epoch uint64) (mirror.Link, wire.Info, error) {
	if m.unreachable.Load() == r.GetId() {
		return nil, wire.Info{}, errors.New("unreachable")
	}
	session, info, err := m.replicas[r.GetId()].Seal(epoch, "s")
	if err != nil {
		return nil, wire.Info{}, err
	}
	return mirror.NewLocalLink(session), info, nil
}

// attach attaches the volume while the given replica is unreachable. Pass noReplica to make all
// replicas reachable.
func (m *mirroredVolume) attach(unreachable uint32) {
	m.t.Helper()
	m.unreachable.Store(unreachable)
	v, err := m.GetVolume(m.t.Context(), m.id)
	mustSucceed(m.t, err)
	config := mirror.DefaultConfig()
	config.Timeout, config.DropAfter = time.Hour, 0
	if unreachable != noReplica {
		config.Timeout = 0
	}
	m.attachment, err = mirror.Attach(m.t.Context(), mirror.Options{
		VolumeID: m.id, Primary: volume.Primary{ServerID: "primary"}, Epoch: v.GetEpoch(),
		Catalog: m, View: m, Dialer: m, Config: config, Log: slog.New(slog.DiscardHandler),
		Note: func(n volume.Note) {
			if n.Reason == "replica-in-sync" {
				m.resynced <- struct{}{}
			}
		},
	})
	mustSucceed(m.t, err)
	m.t.Cleanup(m.attachment.Abandon)
	m.await(m.attachment.Ready())
}

func (m *mirroredVolume) await(event <-chan struct{}) {
	m.t.Helper()
	select {
	case <-event:
	case <-m.attachment.Done():
		m.t.Fatalf("%s: the attachment ended: %v", m.id, m.attachment.Err())
	}
}

// detach waits until both replicas are in sync, and detaches the volume.
func (m *mirroredVolume) detach() {
	m.t.Helper()
	if m.attachment.Counters().Left > 0 {
		m.unreachable.Store(noReplica)
		m.await(m.resynced)
	}
	mustSucceed(m.t, m.attachment.Detach(m.t.Context()))
}

// session replaces the replica's session with a new one in the same epoch.
func (m *mirroredVolume) session(id uint32) *replica.Session {
	m.t.Helper()
	session, _, err := m.replicas[id].Seal(m.replicas[id].Info().SealedEpoch, "s")
	mustSucceed(m.t, err)
	return session
}

// writeWithoutStaleReplica writes data while the stale replica is unreachable, so that only the
// current replica has it, and then detaches the volume.
func (m *mirroredVolume) writeWithoutStaleReplica(data []byte) {
	m.t.Helper()
	m.unreachable.Store(staleReplica)
	m.session(staleReplica)
	done := make(chan error, 1)
	m.attachment.Submit(&volume.Request{Op: volume.OpWrite, Len: int64(len(data)), Data: data, Done: func(err error) { done <- err }})
	mustSucceed(m.t, <-done)
	mustSucceed(m.t, m.attachment.Detach(m.t.Context()))
}

func (m *mirroredVolume) promote(id uint32) {
	m.t.Helper()
	info := m.replicas[id].Info()
	mustSucceed(m.t, errorOf(m.UpdateVolume(m.t.Context(), m.id, func(v *catalogv1.Volume) error {
		return mirror.Promote(v, mirror.Member{ID: id, Incarnation: info.Incarnation}, info.SealedEpoch, time.Now())
	})))
}

// rebuild does what the leader does once both replicas have reported.
func (m *mirroredVolume) rebuild() {
	m.t.Helper()
	var survey mirror.Survey
	for id, r := range m.replicas {
		survey.Reports = append(survey.Reports, mirror.Report{FoundReplica: r.Report(), ServerID: fmt.Sprint("s", id)})
	}
	mustSucceed(m.t, errorOf(m.UpdateVolume(m.t.Context(), m.id, func(v *catalogv1.Volume) error {
		if _, err := mirror.Take(v, volume.Primary{}, time.Now()); err == nil {
			return errors.New("the volume can be attached before its record is rebuilt")
		}
		survey.Rebuild(v, *survey.Judge(v).Source, time.Now())
		return nil
	})))
}

// TestRestoreWithStaleInSyncSet restores a catalog backup that was taken before a replica left the
// in-sync set. Both replicas must end up with the write that only one of them had.
func TestRestoreWithStaleInSyncSet(t *testing.T) {
	t.Parallel()
	written := bytes.Repeat([]byte{1}, layer.RegionSize)
	s := newTestCluster(t).first()
	fresh, detached, attached := newMirroredVolume(t, s, "new"), newMirroredVolume(t, s, "detached"), newMirroredVolume(t, s, "attached")
	volumes := []*mirroredVolume{fresh, detached, attached}
	attached.attach(noReplica)
	detached.attach(noReplica)
	detached.detach()
	file := filepath.Join(t.TempDir(), "backup")
	s.backup(file)
	fresh.attach(noReplica)
	detached.attach(noReplica)
	for _, m := range volumes {
		m.writeWithoutStaleReplica(written)
	}
	s.down()
	r, err := recovery.PrepareRecovery(t.Context(), recovery.RecoverOptions{Dir: s.options.Dir, File: file})
	mustSucceed(t, err)
	if losses := strings.Join(r.Losses(), "\n"); !strings.Contains(losses, "each volume waits") {
		t.Errorf("the restore does not warn of stale replicas:\n%s", losses)
	}
	mustSucceed(t, r.Close())
	s.recover(file)

	for _, m := range volumes {
		m.rebuild()
		m.attach(noReplica)
		m.await(m.resynced)
		m.detach()
		for id := range m.replicas {
			got := make([]byte, len(written))
			mustSucceed(t, m.session(id).ReadAt(got, 0))
			if !bytes.Equal(got, written) {
				t.Errorf("%s: in-sync replica %d holds %d, want %d", m.id, id, got[0], written[0])
			}
		}
	}
}

// TestRecoveryEndsRestores recovers a catalog that was saved while a volume was being restored.
func TestRecoveryEndsRestores(t *testing.T) {
	t.Parallel()
	s := newTestCluster(t).first()
	m, file := newMirroredVolume(t, s, "restoring"), filepath.Join(t.TempDir(), "backup")
	mustSucceed(t, errorOf(m.UpdateVolume(t.Context(), m.id, func(v *catalogv1.Volume) error {
		v.TemporaryFor = &argonv1.DaemonRun{ServerId: "s1"}
		v.BackupJobId, v.Restore = "job", &argonv1.VolumeRestore{Blob: &argonv1.BackupBlob{SizeBytes: v.GetSizeBytes()}}
		return nil
	})))
	s.backup(file)
	s.down()
	s.recover(file)
	v, err := m.GetVolume(t.Context(), m.id)
	if err != nil || v.GetRestore() != nil || v.GetBackupJobId() != "" || v.GetTemporaryFor() != nil || len(v.GetLostRanges()) != 1 || v.GetHistoryId() == 0 {
		t.Errorf("volume = %v, %v; want it kept, with lost ranges and a new history", v, err)
	}
	m.promote(currentReplica)
	if promoted, err := m.GetVolume(t.Context(), m.id); err != nil || promoted.GetHistoryId() == v.GetHistoryId() {
		t.Errorf("volume = %v, %v; want a new history after a promotion", promoted, err)
	}
}
