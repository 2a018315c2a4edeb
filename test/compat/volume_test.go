package compat

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend/directory"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/hypervisor/checkpoint"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/local"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/stream"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const size, zeroOff, zeroLen = 4 << 20, 128 << 10, 64 << 10

// writes holds the range that each version of the test disk writes. Version 2 also zeroes a range of version 0.
var writes = []struct{ off, n int64 }{{0, 256 << 10}, {2<<20 - 4096, 72 << 10}, {8<<10 + 512, 1024}, {2 << 20, 4096}}

// content returns a version of the test disk. Each written sector holds its version and its offset.
func content(version int) []byte {
	disk := make([]byte, size)
	for v, w := range writes[:version+1] {
		for off := w.off; off < w.off+w.n; off += 512 {
			copy(disk[off:], bytes.Repeat(fmt.Appendf(nil, "v%d %12d\n", v, off), 32))
		}
	}
	if version >= 2 {
		clear(disk[zeroOff:][:zeroLen])
	}
	return disk
}

func (f fixture) hasVersion(what string, got []byte, version int) {
	f.Helper()
	f.equal(fmt.Sprintf("%s has version %d of the test disk", what, version), bytes.Equal(got, content(version)), true)
}

func readAll(readAt func(p []byte, off int64) error) []byte {
	p := make([]byte, size)
	check(readAt(p, 0))
	return p
}

// detectsDamage changes the byte at off in a data file, and expects the stored checksums to reveal that.
func (f fixture) detectsDamage(name string, off int64, readAt func(p []byte, off int64) error) {
	f.Helper()
	file := must(os.OpenFile(name, os.O_WRONLY, 0))
	must(file.WriteAt([]byte{0xff}, off))
	check(file.Close())
	f.equal("damage in "+name+" is detected", errors.Is(readAt(make([]byte, 4096), off), volume.ErrDamaged), true)
}

func openReplicas(f fixture, bootID string) *replica.Store {
	s := must(replica.Open(replica.Options{
		FS: layer.OS{}, Dir: "volumes", ClusterID: clusterID, BootID: bootID, Log: discard,
		Images: func(id string) string { return id },
	}))
	f.Cleanup(func() { check(s.Close()) })
	return s
}

func seal(s *replica.Store, volumeID string, epoch uint64) *replica.Session {
	session, _, err := must(s.Get(volumeID, 1)).Seal(epoch, "SERVER")
	return must(session, err)
}

func writeReplica(f fixture) { createReplicas(f) }

// createReplicas stores version 0 in an image, versions 1 and 2 in snapshots, and version 3 in the newest layer.
func createReplicas(f fixture) *replica.Replica {
	check(os.WriteFile("IMAGE", content(0)[:1<<20], 0o600))
	check(layer.WriteImageSums(layer.OS{}, "IMAGE", "IMAGE"+layer.ImageSumsSuffix))
	store := openReplicas(f, "first boot")
	must(store.Create(replica.CreateSpec{VolumeID: "VOLUME", ReplicaID: 1, Size: size, Base: layer.BaseRef{Image: "IMAGE"}}))
	s := seal(store, "VOLUME", 5)
	write := func(v int) error {
		return s.WriteAt(content(v)[writes[v].off:][:writes[v].n], writes[v].off, uint64(10*v), false)
	}
	check(write(1), s.Snapshot(1, 10), write(2), s.Zero(zeroOff, zeroLen, 20, false), s.Snapshot(2, 20), write(3))
	must(s.Do(new(wire.Roster{Generation: 30, Newest: 3, Mask: 0b101}.Message())))
	check(s.Close(true))
	base := layer.BaseRef{Volume: "VOLUME", Snapshot: 1}
	must(store.Create(replica.CreateSpec{VolumeID: "CLONE", ReplicaID: 1, Size: size, Base: base}))
	return must(store.Get("VOLUME", 1))
}

func readReplica(f fixture) {
	store, ready := openReplicas(f, "second boot"), argonv1.SnapshotState_SNAPSHOT_STATE_READY
	r := must(store.Get("VOLUME", 1))
	f.equal("replica", r.Report(), &argonv1.FoundReplica{
		VolumeId: "VOLUME", ReplicaId: 1, SealedEpoch: 5, Incarnation: 1, SizeBytes: size, Based: true,
		Complete: true, Clean: true, RosterGeneration: 30, RosterReplicaIds: []uint32{3, 1}, SnapshotIds: []uint32{1, 2},
		Snapshots: []*argonv1.Snapshot{
			{Id: 1, Generation: 10, SizeBytes: size, State: ready}, {Id: 2, Generation: 20, SizeBytes: size, State: ready},
		},
	})
	s, changed := seal(store, "VOLUME", 6), []byte{0}
	for v := 1; v <= 2; v++ {
		f.hasVersion("snapshot", readAll(func(p []byte, off int64) error { return s.ReadSnapshot(uint32(v), p, off) }), v)
	}
	f.hasVersion("replica", readAll(s.ReadAt), 3)
	f.hasVersion("clone", readAll(seal(store, "CLONE", 1).ReadAt), 1)
	check(s.Changed(20, 0, size, 1<<20, changed))
	f.equal("regions written since generation 20", changed[0], byte(0b0101))
	f.detectsDamage("IMAGE", 64<<10, s.ReadAt)
	f.detectsDamage("volumes/VOLUME/1/layer-00000002.data", 2<<20, s.ReadAt)
}

func openLocalVolume(f fixture, id, bootID string) *layer.Flat {
	file := must(layer.OpenFlat(layer.OS{}, "local/"+id+".1", id, bootID, func() {}))
	f.Cleanup(func() { check(file.Close()) })
	return file
}

func writeLocalVolume(f fixture) {
	store := must(local.Open(local.Options{FS: layer.OS{}, Dir: "local", BootID: "first boot", Log: discard}))
	must(store.Create(volume.ReplicaSpec{VolumeID: "VOLUME", ReplicaID: 1, SizeBytes: size}))
	file := openLocalVolume(f, "VOLUME", "first boot")
	check(file.WriteAt(content(1), 0), file.Checkpoint(file.Sync))
	must(store.Create(volume.ReplicaSpec{VolumeID: "DIRTY", ReplicaID: 1, SizeBytes: 4096}))
	check(openLocalVolume(f, "DIRTY", "first boot").WriteAt(content(0)[:4096], 0)) // No checkpoint follows.
}

func readLocalVolume(f fixture) {
	store := must(local.Open(local.Options{FS: layer.OS{}, Dir: "local", BootID: "second boot", Log: discard}))
	f.equal("volumes", store.List(), map[string][]uint32{"VOLUME": {1}, "DIRTY": {1}})
	file := openLocalVolume(f, "VOLUME", "second boot")
	f.equal("unverified regions after a power failure", openLocalVolume(f, "DIRTY", "second boot").Unverified(), []int64{0})
	f.hasVersion("volume", readAll(file.ReadAt), 1)
	f.detectsDamage("local/VOLUME.1", 0, file.ReadAt)
}

// streamHeader returns the header of the full stream of version 1, or of the incremental stream of version 2.
func streamHeader(version int) stream.Header {
	points := []stream.Point{{}, {ID: 1, Generation: 10, Name: "monday"}, {ID: 2, Generation: 20, Name: "tuesday"}}
	return stream.Header{
		ClusterID: clusterID, VolumeID: "VOLUME", VolumeName: "web-disk", Size: size, Taken: created.Unix(),
		Snapshot: points[version], Base: points[version-1],
	}
}

func writeStreams(f fixture) {
	r := createReplicas(f)
	for i, since := range []uint64{0, 11} {
		file, view := must(os.Create(fmt.Sprint("stream", i+1))), must(r.OpenSnapshot(uint32(i+1)))
		w := must(stream.NewWriter(file, streamHeader(i+1)))
		check(stream.Walk(f.Context(), view, size, since, w, func(int64) {}), w.Close(), file.Close(), view.Close())
	}
	check(os.RemoveAll("volumes"), os.Remove("IMAGE"), os.Remove("IMAGE"+layer.ImageSumsSuffix))
}

func readStreams(f fixture) {
	disk := make([]byte, size)
	for v := 1; v <= 2; v++ {
		r := must(stream.NewReader(bytes.NewReader(must(os.ReadFile(fmt.Sprint("stream", v))))))
		f.equal("header", r.Header(), streamHeader(v))
		for record, err := r.Next(); !errors.Is(err, io.EOF); record, err = r.Next() {
			check(err)
			clear(disk[record.Off:][:record.Len])
			copy(disk[record.Off:], record.Data)
		}
		f.hasVersion("stream", disk, v)
	}
}

// backupIDs identifies the full backup of version 1, and the incremental backup of version 2, which has a patch.
var backupIDs = []string{"01000000000000000000000001", "01000000000000000000000002"}

func definition(f fixture) *catalogv1.BackupDefinition {
	return &catalogv1.BackupDefinition{
		Machine: first[*catalogv1.Machine](f.records), Volumes: []*catalogv1.Volume{first[*catalogv1.Volume](f.records)},
		Secrets: []*catalogv1.BackupSecret{{Meta: &argonv1.Meta{Name: "password"}, Value: []byte("test-only value")}},
	}
}

func writeRepository(f fixture) {
	ctx, key, parent := f.Context(), repo.Key([]byte(testKey)), &argonv1.Backup{Items: []*argonv1.BackupItem{{}}}
	check(os.WriteFile("recovery-key", []byte(key.Encode()), 0o600), os.Mkdir("repository", 0o700))
	r := must(repo.Create(ctx, must(directory.Open(ctx, "repository")), key))
	for i, id := range backupIDs {
		session, disk := must(r.Begin(ctx, id)), content(i+1)
		w := must(session.NewWriter(ctx, repo.WriteOptions{Scope: "PROJECT", Parent: parent.GetId()}))
		source := repo.Source{Size: size, Base: parent.GetItems()[0].GetBlob(), Changed: repo.NewBitmap(size)}
		source.Read = func(_ context.Context, p []byte, off int64) error { copy(p, disk[off:]); return nil }
		source.Changed.Set(0)
		item := &argonv1.BackupItem{Name: "web-disk", Blob: must(w.WriteBlob(ctx, source))}
		parent = &argonv1.Backup{ClusterId: clusterID, Items: []*argonv1.BackupItem{item}}
		check(w.Commit(ctx, parent, definition(f)))
		session.Close(ctx)
	}
	check(os.Remove("repository/reserve")) // This file is 1 MiB of padding, which a prune also deletes.
}

func readRepository(f fixture) {
	ctx, key := f.Context(), must(repo.ParseKey(string(must(os.ReadFile("recovery-key")))))
	r := must(repo.Open(ctx, must(directory.Open(ctx, "repository")), key))
	for i, id := range backupIDs {
		b := must(r.Get(ctx, id))
		f.equal("manifest", []string{b.GetClusterId(), b.GetItems()[0].GetName()}, []string{clusterID, "web-disk"})
		f.equal("definition", must(r.Definition(ctx, b)), definition(f))
		f.hasVersion("backup", must(io.ReadAll(must(r.OpenBlob(ctx, b.GetItems()[0].GetBlob())).Reader(ctx))), i+1)
	}
	result := must(r.Verify(ctx, repo.VerifyOptions{Progress: func(_, _ int64) {}}))
	f.equal("verified and damaged backups", []int{result.Backups, len(result.Damaged)}, []int{2, 0})
}

// memoryTail is too short to compress, so the last frame of the checkpoint is stored uncompressed.
const memoryTail = "tail"

func writeCheckpoint(fixture) {
	file := must(os.Create("memory"))
	w := must(checkpoint.NewWriter(file, "CHECKPOINT"))
	must(w.Write(append(content(1), memoryTail...)))
	must(w.Finish())
	check(file.Close())
}

func readCheckpoint(f fixture) {
	r := must(checkpoint.NewReader(bytes.NewReader(must(os.ReadFile("memory"))), "CHECKPOINT", 1<<30))
	defer r.Close()
	memory := must(io.ReadAll(r))
	f.hasVersion("memory", memory[:size], 1)
	f.equal("last frame", string(memory[size:]), memoryTail)
}

type tpmFile struct{ *os.File }

func (f tpmFile) Flush() error { return f.Sync() }

func writeTPM(fixture) {
	v := tpmFile{must(os.Create("state"))}
	check(v.Truncate(tpm.VolumeBytes), tpm.WriteState(v, []byte("first")), tpm.WriteState(v, []byte("second")), v.Close())
}

func readTPM(f fixture) {
	state, count, err := tpm.ReadState(bytes.NewReader(must(os.ReadFile("state"))))
	f.equal("state, sequence number and error", []any{string(state), count, err}, []any{"second", uint64(2), nil})
}
