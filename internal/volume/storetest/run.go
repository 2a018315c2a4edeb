package storetest

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

const (
	// ServerID is the ID of the server that hosts the store under test.
	ServerID = "S"

	volumeID = "V"
	size     = 4 << 20
	timeout  = 30 * time.Second // detects hangs; not a performance bound
)

// Env is the environment in which a store is opened. It persists when the store is reopened, as
// across a server restart.
type Env struct {
	Records *Records
	Disk    *Disk
	Dir     string
}

// Run runs the conformance suite against a store. The open callback must open the store and
// register a t.Cleanup function that closes it. The suite may call the callback again before that
// cleanup runs.
func Run(t *testing.T, open func(t *testing.T, w Env) volume.Store) {
	tests := map[string]func(*subject){
		"replicas":         (*subject).replicas,
		"full disk, holes": (*subject).fullDiskHoles,
		"broken disk":      (*subject).brokenDisk,
		"broken disk, FUA": (*subject).brokenDiskFUA,
		"one failed sync":  (*subject).diskBreaksOnce,
		"unreadable disk":  (*subject).unreadableDisk,
	}
	maps.Copy(tests, attachmentTests())
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			s := &subject{T: t, w: Env{NewRecords(), &Disk{FS: layer.OS{}}, t.TempDir()}}
			s.create, s.setFull = s.createReplica, s.w.Disk.Full.Store
			s.reopen = func() {
				s.store = open(t, s.w)
				s.Attacher = s.store
			}
			s.reopen()
			test(s)
		})
	}
}

// External describes a store that keeps no replicas on the server's disks.
type External struct {
	// Open opens the store. It is called again to simulate a restart.
	Open func(t *testing.T, records *Records) volume.Attacher
	// Create completes the record of a new volume, adds it to records, and creates the volume.
	Create func(t *testing.T, records *Records, v *catalogv1.Volume)
	// SetFull makes the store run out of space, or gives it space again.
	SetFull func(t *testing.T, full bool)
}

// RunExternal runs the part of the suite that does not depend on the server's disks.
func RunExternal(t *testing.T, e External) {
	for name, test := range attachmentTests() {
		t.Run(name, func(t *testing.T) {
			s := &subject{T: t, w: Env{Records: NewRecords()}}
			s.create = func() { e.Create(t, s.w.Records, newVolume()) }
			s.setFull = func(full bool) { e.SetFull(t, full) }
			s.reopen = func() { s.Attacher = e.Open(t, s.w.Records) }
			s.reopen()
			test(s)
		})
	}
}

func attachmentTests() map[string]func(*subject) {
	return map[string]func(*subject){
		"persistence":        (*subject).persistence,
		"request validation": (*subject).requestValidation,
		"one primary":        (*subject).onePrimary,
		"promises":           (*subject).promises,
		"crash":              (*subject).crash,
		"growth":             (*subject).growth,
		"full disk":          (*subject).fullDisk,
	}
}

type subject struct {
	*testing.T
	volume.Attacher
	store          volume.Store // nil for an External store
	w              Env
	create, reopen func()
	setFull        func(bool)
}

func newVolume() *catalogv1.Volume {
	return &catalogv1.Volume{Meta: &argonv1.Meta{Id: volumeID, Name: "v"}, SizeBytes: size}
}

func (s *subject) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// createReplica creates a volume with one replica, as a server would.
func (s *subject) createReplica() {
	s.Helper()
	made, err := s.store.Create(volume.ReplicaSpec{VolumeID: volumeID, ReplicaID: 1, SizeBytes: size})
	s.must(err)
	v := newVolume()
	v.DesiredReplicas, v.NextReplicaId = 1, 2
	v.Replicas = []*argonv1.Replica{
		{Id: 1, ServerId: ServerID, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, Incarnation: made.Incarnation},
	}
	s.w.Records.Put(v)
}

func (s *subject) record() *catalogv1.Volume { return s.w.Records.Volume(volumeID) }

func (s *subject) attach() volume.Attachment {
	s.Helper()
	a, err := s.Attach(s.Context(), volume.AttachRequest{VolumeID: volumeID, Epoch: s.record().GetEpoch()})
	s.must(err)
	s.Cleanup(a.Abandon)
	s.wait(a.Ready())
	return a
}

func (s *subject) detach(a volume.Attachment) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	s.must(a.Detach(ctx))
}

func (s *subject) wait(c <-chan struct{}) {
	s.Helper()
	select {
	case <-c:
	case <-time.After(timeout):
		s.Fatal("timed out")
	}
}

// start submits a request and returns a channel that receives its result.
func (s *subject) start(a volume.Attachment, r volume.Request) chan error {
	done := make(chan error, 1)
	r.Done = func(err error) { done <- err }
	a.Submit(&r)
	return done
}

func (s *subject) do(a volume.Attachment, r volume.Request) error {
	s.Helper()
	select {
	case err := <-s.start(a, r):
		return err
	case <-time.After(timeout):
		s.Fatalf("%s at %d timed out", r.Op, r.Off)
		return nil
	}
}

func write(off int64, data []byte) volume.Request {
	return volume.Request{Op: volume.OpWrite, Off: off, Len: int64(len(data)), Data: data}
}

// checkContent checks that the volume has the given content at off.
func (s *subject) checkContent(a volume.Attachment, off int64, want []byte) {
	s.Helper()
	got := make([]byte, len(want))
	s.must(s.do(a, volume.Request{Op: volume.OpRead, Off: off, Len: int64(len(got)), Data: got}))
	if !bytes.Equal(got, want) {
		s.Errorf("%d bytes at %d differ from the written data", len(want), off)
	}
}

func repeatByte(b byte, n int) []byte { return bytes.Repeat([]byte{b}, n) }

func (s *subject) replicas() {
	s.create()
	if got := s.store.List(); len(got) != 1 || !slices.Equal(got[volumeID], []uint32{1}) {
		s.Errorf("List() = %v", got)
	}
	a := s.attach()
	s.must(s.do(a, write(0, repeatByte('a', 4096))))
	s.detach(a)
	_, err := s.store.Create(volume.ReplicaSpec{VolumeID: volumeID, ReplicaID: 1, SizeBytes: size})
	s.must(err)
	a = s.attach()
	s.checkContent(a, 0, repeatByte('a', 4096)) // a second Create keeps the data
	s.detach(a)
	if used, err := s.store.Used(volumeID, 1); err != nil || used.Bytes < 4096 || used.Bytes >= size {
		s.Errorf("Used() = %+v, %v", used, err)
	}
	for range 2 { // Remove is idempotent
		s.must(s.store.Remove(volumeID, 1))
	}
	s.reopen()
	if got := s.store.List(); len(got) != 0 {
		s.Errorf("List() after Remove = %v", got)
	}
	if _, err := s.store.Used(volumeID, 1); err == nil {
		s.Error("Used succeeded for a removed replica")
	}
}

func (s *subject) persistence() {
	s.create()
	a := s.attach()
	s.checkContent(a, size-4096, make([]byte, 4096))
	s.must(s.do(a, write(512, repeatByte('a', 1<<20))))
	s.must(s.do(a, volume.Request{Op: volume.OpZero, Off: 4096, Len: 8192}))
	s.must(s.do(a, volume.Request{Op: volume.OpTrim, Off: 512, Len: 512, FUA: true}))
	s.must(s.do(a, volume.Request{Op: volume.OpFlush}))
	want := repeatByte('a', 1<<20)
	clear(want[:512])
	clear(want[4096-512:][:8192])
	s.checkContent(a, 512, want)
	s.detach(a)
	if v := s.record(); !v.GetClean() || v.GetAttachment() != nil || v.GetEpoch() != 1 {
		s.Errorf("record after Detach = %v", v)
	}
	s.reopen()
	s.checkContent(s.attach(), 512, want)
}

func (s *subject) requestValidation() {
	s.create()
	a := s.attach()
	if a.Size() != size {
		s.Errorf("Size() = %d", a.Size())
	}
	for _, r := range []volume.Request{
		write(size, repeatByte('a', 512)), write(1, repeatByte('a', 512)), write(-512, repeatByte('a', 512)),
		{Op: volume.OpZero, Off: 512, Len: 1<<63 - 512},
	} {
		if err := s.do(a, r); !errors.Is(err, volume.ErrRange) {
			s.Errorf("%s of %d bytes at %d: %v", r.Op, r.Len, r.Off, err)
		}
	}
	s.detach(a)
	if err := s.do(a, volume.Request{Op: volume.OpFlush}); !errors.Is(err, volume.ErrClosed) {
		s.Errorf("flush after Detach: %v", err)
	}
	s.wait(a.Done())
	if a.Err() != nil {
		s.Errorf("Err() after Detach = %v", a.Err())
	}
}

// onePrimary checks that attaching deposes the previous primary, whose writes are then rejected,
// and that attaching with a stale epoch fails.
func (s *subject) onePrimary() {
	s.create()
	first := s.attach()
	s.must(s.do(first, write(0, repeatByte('a', 512))))
	if _, err := s.Attach(s.Context(), volume.AttachRequest{VolumeID: volumeID}); !errors.Is(err, volume.ErrDeposed) {
		s.Errorf("attach with a stale epoch: %v", err)
	}
	second := s.attach()
	s.wait(first.Done())
	if !errors.Is(first.Err(), volume.ErrDeposed) {
		s.Errorf("first attachment ended with %v, want ErrDeposed", first.Err())
	}
	if err := s.do(first, write(0, repeatByte('b', 512))); err == nil {
		s.Error("deposed primary can still write")
	}
	s.checkContent(second, 0, repeatByte('a', 512))
	s.detach(second)
}

// promises checks that an attachment gets promises until it has ended.
func (s *subject) promises() {
	s.create()
	a := s.attach()
	promiser, ok := a.(volume.Promiser)
	if !ok {
		return // promises are optional
	}
	s.must(promiser.Promise(s.Context(), time.Second))
	s.detach(a)
	if err := promiser.Promise(s.Context(), time.Second); err == nil {
		s.Error("detached volume got promises")
	}
}

// crash checks that no acknowledged write is lost when a primary exits without detaching, and that
// the volume's record does not show a clean detach afterwards.
func (s *subject) crash() {
	s.create()
	a := s.attach()
	s.must(s.do(a, write(0, repeatByte('a', 512))))
	a.Abandon()
	if v := s.record(); v.GetClean() || v.GetAttachment().GetServerId() != ServerID {
		s.Errorf("record after Abandon = %v", v)
	}
	if err := s.do(a, write(0, repeatByte('b', 512))); !errors.Is(err, volume.ErrClosed) {
		s.Errorf("write after Abandon: %v", err)
	}
	a = s.attach()
	s.checkContent(a, 0, repeatByte('a', 512))
	s.detach(a)
}

// growth checks that a volume grows to the desired size in its record, and that the record then
// shows the new size.
func (s *subject) growth() {
	s.create()
	a := s.attach()
	s.must(s.do(a, write(size-512, repeatByte('a', 512))))
	s.w.Records.Change(volumeID, func(v *catalogv1.Volume) { v.DesiredSizeBytes = 2 * size })
	s.w.Records.Await(s.T, volumeID, func(v *catalogv1.Volume) bool { return v.GetSizeBytes() == 2*size })
	if got := s.record().GetDesiredSizeBytes(); got != 0 {
		s.Errorf("desired size after growing = %d, want 0", got)
	}
	s.detach(a)
	a = s.attach()
	if a.Size() != 2*size {
		s.Errorf("Size() = %d", a.Size())
	}
	s.checkContent(a, size-512, append(repeatByte('a', 512), make([]byte, 512)...))
	s.must(s.do(a, write(2*size-512, repeatByte('b', 512))))
}

// fullDisk checks that a write to a full disk waits for free space instead of failing.
func (s *subject) fullDisk() {
	s.create()
	a := s.attach()
	s.checkWaitsForSpace(a, write(0, repeatByte('a', 1<<20)))
	s.checkContent(a, 0, repeatByte('a', 1<<20))
}

// fullDiskHoles checks that zeroing also waits if it needs space.
func (s *subject) fullDiskHoles() {
	s.create()
	a := s.attach()
	s.must(s.do(a, write(0, repeatByte('a', 1<<20))))
	s.checkWaitsForSpace(a, volume.Request{Op: volume.OpZero, Off: 0, Len: 1 << 20})
	s.checkContent(a, 0, make([]byte, 1<<20))
	s.must(s.do(a, volume.Request{Op: volume.OpFlush}))
}

func (s *subject) checkWaitsForSpace(a volume.Attachment, r volume.Request) {
	s.Helper()
	s.setFull(true)
	written := s.start(a, r)
	for a.Status().GetCondition() != argonv1.VolumeCondition_VOLUME_CONDITION_FULL {
		select {
		case err := <-written:
			s.Fatalf("request on a full disk completed: %v", err)
		case <-time.After(time.Millisecond):
		}
	}
	s.setFull(false)
	s.must(<-written)
}

// brokenDisk checks that lost data is never reported as durable, even if later syncs succeed.
func (s *subject) brokenDisk() {
	s.create()
	a := s.attach()
	s.must(s.do(a, write(0, repeatByte('a', 512))))
	s.w.Disk.Broken.Store(true)
	if err := s.do(a, volume.Request{Op: volume.OpFlush}); err == nil {
		s.Error("flush succeeded on a broken disk")
	}
	s.w.Disk.Broken.Store(false)
	if err := s.do(a, volume.Request{Op: volume.OpFlush}); err == nil {
		s.Error("flush succeeded after data loss")
	}
}

func (s *subject) brokenDiskFUA() {
	s.create()
	a := s.attach()
	s.w.Disk.Broken.Store(true)
	r := write(0, repeatByte('a', 512))
	r.FUA = true
	if err := s.do(a, r); err == nil {
		s.Error("FUA write succeeded on a broken disk")
	}
	s.w.Disk.Broken.Store(false)
	if err := s.do(a, volume.Request{Op: volume.OpFlush}); err == nil {
		s.Error("flush succeeded after data loss")
	}
}

// diskBreaksOnce checks that every flush fails after one sync has failed, even if the next sync
// succeeds. This is necessary because a disk reports lost data only to the first sync.
func (s *subject) diskBreaksOnce() {
	s.create()
	a := s.attach()
	s.must(s.do(a, write(0, repeatByte('a', 512))))
	syncStarted, failSync := make(chan struct{}), make(chan struct{})
	s.w.Disk.OnNextSync(func() error {
		close(syncStarted)
		<-failSync
		return syscall.EIO
	})
	first := s.start(a, volume.Request{Op: volume.OpFlush})
	s.wait(syncStarted)
	second := s.start(a, volume.Request{Op: volume.OpFlush})
	select {
	case err := <-second:
		s.Errorf("flush returned %v while an earlier sync was still pending", err)
		second <- err
	case <-time.After(50 * time.Millisecond): // usually long enough to expose the bug
	}
	close(failSync)
	for _, flush := range []<-chan error{first, second} {
		if err := <-flush; err == nil {
			s.Error("flush succeeded after data loss")
		}
	}
}

// unreadableDisk checks that a failed read returns an error rather than zeros.
func (s *subject) unreadableDisk() {
	s.create()
	a := s.attach()
	s.must(s.do(a, write(0, repeatByte('a', 4096))))
	s.w.Disk.Unreadable.Store(true)
	if err := s.do(a, volume.Request{Op: volume.OpRead, Len: 4096, Data: make([]byte, 4096)}); err == nil {
		s.Error("read succeeded on an unreadable disk")
	}
}

// Do submits a request and waits for its result.
func Do(d volume.Device, r *volume.Request) error {
	done := make(chan error, 1)
	r.Done = func(err error) { done <- err }
	d.Submit(r)
	return <-done
}

// Content returns all data of a device that is at most volume.MaxRequest bytes large.
func Content(t testing.TB, d volume.Device) []byte {
	t.Helper()
	r := &volume.Request{Op: volume.OpRead, Len: d.Size(), Data: make([]byte, d.Size())}
	if err := Do(d, r); err != nil {
		t.Fatal(err)
	}
	return r.Data
}
