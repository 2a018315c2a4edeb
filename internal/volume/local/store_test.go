package local_test

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/local"
	"github.com/argon-cluster/argon/internal/volume/storetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func options(w storetest.Env) local.Options {
	return local.Options{
		ServerID: storetest.ServerID, FS: w.Disk, Dir: filepath.Join(w.Dir, "local"), RunDir: w.Dir,
		Catalog: w.Records, View: w.Records, Log: slog.New(slog.DiscardHandler), OnMismatch: func() {},
	}
}

func TestStore(t *testing.T) {
	storetest.Run(t, func(t *testing.T, w storetest.Env) volume.Store {
		s, err := local.Open(options(w))
		if err != nil {
			t.Fatal(err)
		}
		return s
	})
}

const mib = 1 << 20

// fixture has one 1 MiB volume, V.
type fixture struct {
	*testing.T
	storetest.Env
	*local.Store
	notes chan string // reasons of the reported events
	// opening is called before a file is opened.
	opening func() error
}

// fs wraps the fixture's disk.
type fs struct {
	*storetest.Disk
	w *fixture
}

func (f fs) Open(name string, create bool) (layer.File, error) {
	if f.w.opening != nil {
		if err := f.w.opening(); err != nil {
			return nil, err
		}
	}
	return f.Disk.Open(name, create)
}

func newFixture(t *testing.T) *fixture {
	w := &fixture{T: t, notes: make(chan string, 100)}
	w.Env = storetest.Env{Records: storetest.NewRecords(), Disk: &storetest.Disk{FS: layer.OS{}}, Dir: t.TempDir()}
	w.reopen()
	_, err := w.Create(volume.ReplicaSpec{VolumeID: "V", ReplicaID: 1, SizeBytes: mib})
	w.must(err)
	w.Records.Put(&catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "V", Name: "v"}, SizeBytes: mib,
		Replicas: []*argonv1.Replica{{Id: 1, ServerId: storetest.ServerID, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC}},
	})
	return w
}

func (w *fixture) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// reopen simulates a daemon restart.
func (w *fixture) reopen() {
	w.Helper()
	o := options(w.Env)
	o.FS = fs{w.Disk, w}
	o.Note = func(_ string, n volume.Note) { w.notes <- n.Reason }
	s, err := local.Open(o)
	w.must(err)
	w.Store = s
}

func (w *fixture) path() string { return filepath.Join(w.Dir, "local", "V.1") }

func (w *fixture) attach(guestRuns bool) volume.Attachment {
	w.Helper()
	a, err := w.Attach(w.Context(), volume.AttachRequest{VolumeID: "V", Epoch: w.Records.Volume("V").GetEpoch(), GuestRuns: guestRuns})
	w.must(err)
	w.Cleanup(a.Abandon)
	return a
}

func (w *fixture) change(change func(*catalogv1.Volume)) {
	w.Helper()
	_, err := w.Records.UpdateVolume(w.Context(), "V", func(v *catalogv1.Volume) error {
		change(v)
		return nil
	})
	w.must(err)
}

func (w *fixture) expectEvent(reason string) {
	w.Helper()
	select {
	case got := <-w.notes:
		if got != reason {
			w.Errorf("got event %s, want %s", got, reason)
		}
	case <-time.After(30 * time.Second):
		w.Fatalf("timed out waiting for event %s", reason)
	}
}

func start(a volume.Attachment, op volume.Op) <-chan error {
	done := make(chan error, 1)
	r := &volume.Request{Op: op, Done: func(err error) { done <- err }}
	if op != volume.OpFlush {
		r.Len, r.Data = 512, make([]byte, 512)
	}
	a.Submit(r)
	return done
}

// After a disk failure, flushes keep failing for the guest that lost writes, even across a daemon
// restart. Flushes succeed again for a newly started guest.
func TestFailureOutlivesTheDaemon(t *testing.T) {
	w := newFixture(t)
	a := w.attach(false)
	w.must(<-start(a, volume.OpWrite))
	w.Disk.Broken.Store(true)
	if err := <-start(a, volume.OpFlush); err == nil {
		t.Error("flush succeeded on a broken disk")
	}
	w.expectEvent("disk-failed")
	if d := a.Status().GetDetail(); !strings.Contains(d, "disk failed") {
		t.Errorf("unexpected status detail %q", d)
	}
	w.Disk.Broken.Store(false)
	if err := a.Detach(t.Context()); err == nil {
		t.Error("Detach succeeded after a disk failure")
	}
	w.reopen()
	a = w.attach(true)
	if err := <-start(a, volume.OpFlush); err == nil {
		t.Error("the surviving guest's next flush succeeded")
	}
	a.Abandon()
	a = w.attach(false)
	w.must(<-start(a, volume.OpFlush))
	a.Abandon()
	w.must(<-start(w.attach(true), volume.OpFlush)) // nothing has failed since
}

func TestUnreadable(t *testing.T) {
	w := newFixture(t)
	a := w.attach(false)
	w.Disk.Unreadable.Store(true)
	if err := <-start(a, volume.OpRead); err == nil {
		t.Error("read succeeded on an unreadable disk")
	}
	w.expectEvent("disk-unreadable")
}

// A disk error during a resize counts as a disk failure.
func TestGrowthOnABrokenDisk(t *testing.T) {
	w := newFixture(t)
	a := w.attach(false)
	w.must(<-start(a, volume.OpWrite))
	w.Disk.OnNextSync(func() error { return syscall.EIO })
	w.change(func(v *catalogv1.Volume) { v.DesiredSizeBytes = 2 * mib })
	w.expectEvent("disk-failed")
	w.expectEvent("growth-delayed")
	if err := <-start(a, volume.OpFlush); err == nil {
		t.Error("flush succeeded after the disk lost data")
	}
}

// A restored catalog may record a smaller size than the file has. A resize must not truncate the
// file.
func TestResizeNeverTruncates(t *testing.T) {
	w := newFixture(t)
	w.change(func(v *catalogv1.Volume) { v.SizeBytes, v.DesiredSizeBytes = mib/4, mib/2 })
	w.attach(false)
	for changed := w.Records.VolumeChanged("V"); w.Records.Volume("V").GetSizeBytes() != mib/2; changed = w.Records.VolumeChanged("V") {
		select {
		case <-changed:
		case <-time.After(time.Second):
		}
	}
	if fi, err := os.Stat(w.path()); err != nil || fi.Size() != mib {
		t.Errorf("stat volume file: %v, %v", fi, err)
	}
}

// A failed attach neither deposes the current primary nor changes the record.
func TestNoFile(t *testing.T) {
	w := newFixture(t)
	w.must(os.Remove(w.path()))
	_, err := w.Attach(t.Context(), volume.AttachRequest{VolumeID: "V"})
	if !errors.Is(err, os.ErrNotExist) || w.Records.Volume("V").GetEpoch() != 0 {
		t.Errorf("got error %v and record %v", err, w.Records.Volume("V"))
	}
}

func TestOpenedLater(t *testing.T) {
	w := newFixture(t)
	var opened atomic.Int32
	unblock := make(chan struct{})
	w.opening = func() error {
		switch opened.Add(1) {
		case 1: // the existence check in Attach
			return nil
		case 2:
			return syscall.EMFILE
		}
		<-unblock
		return nil
	}
	a := w.attach(false)
	for !strings.Contains(a.Status().GetDetail(), syscall.EMFILE.Error()) {
		time.Sleep(time.Millisecond)
	}
	if got := a.Status().GetCondition(); got != argonv1.VolumeCondition_VOLUME_CONDITION_WAITING {
		t.Errorf("condition is %s, want waiting", got)
	}
	close(unblock)
	<-a.Ready()
	w.must(<-start(a, volume.OpWrite))
}

// A hung disk may finish opening the file after the attachment was abandoned.
func TestOpenedTooLate(t *testing.T) {
	w := newFixture(t)
	var opened atomic.Int32
	unblock := make(chan struct{})
	w.opening = func() error {
		if opened.Add(1) == 2 {
			<-unblock
		}
		return nil
	}
	a := w.attach(false)
	a.Abandon()
	<-a.Ready()
	close(unblock)
	w.must(<-start(w.attach(false), volume.OpWrite))
}

// I/O that hangs in one attachment delays all later attachments, and not only the next one.
func TestHungIOOutlivesTheNextAttachment(t *testing.T) {
	w := newFixture(t)
	first := w.attach(false)
	<-first.Ready()
	hung, unblock := make(chan struct{}), make(chan struct{})
	w.Disk.OnNextSync(func() error {
		close(hung)
		<-unblock
		return nil
	})
	start(first, volume.OpFlush)
	<-hung
	second := w.attach(false)
	third := w.attach(false)
	<-first.Done()
	<-second.Done()
	select {
	case <-third.Ready():
		t.Error("the third attachment serves while a request of the first is in flight")
	case <-time.After(500 * time.Millisecond): // usually long enough to expose the bug
	}
	close(unblock)
	w.must(<-start(third, volume.OpWrite))
}

func TestFullAgain(t *testing.T) {
	w := newFixture(t)
	a := w.attach(false)
	for range 2 {
		w.Disk.Full.Store(true)
		written := start(a, volume.OpWrite)
		w.expectEvent("volume-full")
		w.Disk.Full.Store(false)
		w.must(<-written)
	}
}

// A created volume and its new parent directories survive a power cut.
func TestCreateIsDurable(t *testing.T) {
	fs := simfs.New(rand.New(rand.NewPCG(1, 1)))
	o := local.Options{FS: fs, Dir: "volumes/local", Log: slog.New(slog.DiscardHandler)}
	s, err := local.Open(o)
	if err == nil {
		_, err = s.Create(volume.ReplicaSpec{VolumeID: "V", ReplicaID: 1, SizeBytes: mib})
	}
	if err != nil {
		t.Fatal(err)
	}
	fs.Crash()
	if s, err = local.Open(o); err != nil || len(s.List()["V"]) != 1 {
		t.Errorf("volumes after a power cut: %v, error %v", s.List(), err)
	}
}

// Nothing would delete a volume that came back after it has left the catalog.
func TestRemoveIsDurable(t *testing.T) {
	fs := simfs.New(rand.New(rand.NewPCG(1, 1)))
	o := local.Options{FS: fs, Dir: "volumes/local", Log: slog.New(slog.DiscardHandler)}
	for range 20 { // A power cut keeps half of the unsynced changes.
		s, err := local.Open(o)
		if err != nil || len(s.List()) != 0 {
			t.Fatalf("volumes after a power cut: %v, error %v", s.List(), err)
		}
		_, err = s.Create(volume.ReplicaSpec{VolumeID: "V", ReplicaID: 1, SizeBytes: mib})
		if err := errors.Join(err, s.Remove("V", 1)); err != nil {
			t.Fatal(err)
		}
		fs.Crash()
	}
}

func (w *fixture) awaitDamage(want ...volume.Range) {
	w.Helper()
	for {
		changed := w.Records.VolumeChanged("V")
		got := volume.DamagedWithin(w.Records.Volume("V"), volume.Range{End: mib})
		if slices.Equal(got, want) {
			return
		}
		select {
		case <-changed:
		case <-time.After(30 * time.Second):
			w.Fatalf("the damaged ranges are %v, want %v", got, want)
		}
	}
}

// A corrupt page cannot be read, and is listed in the record until it is overwritten.
func TestCorruption(t *testing.T) {
	w := newFixture(t)
	w.must(os.WriteFile(w.path(), append([]byte("rot"), make([]byte, mib-3)...), 0o600))
	w.reopen()
	a := w.attach(false)
	if err := <-start(a, volume.OpRead); !errors.Is(err, volume.ErrDamaged) {
		t.Fatalf("read a corrupt page: %v", err)
	}
	w.expectEvent("data-damaged")
	w.awaitDamage(volume.Range{End: 4096})
	w.must(<-start(a, volume.OpWrite))
	w.must(<-start(a, volume.OpRead))
	w.awaitDamage(volume.Range{Start: 512, End: 4096})
	w.must(storetest.Do(a, &volume.Request{Op: volume.OpZero, Len: mib}))
	w.awaitDamage()
	w.must(errors.Join(a.Detach(t.Context()), w.Remove("V", 1)))
	if left, _ := os.ReadDir(filepath.Dir(w.path())); len(left) > 0 {
		t.Errorf("the removal has left %v", left)
	}
}

func TestTruncatedFile(t *testing.T) {
	w := newFixture(t)
	a := w.attach(false)
	w.must(storetest.Do(a, volume.SparseWrite(0, bytes.Repeat([]byte{1}, 512))))
	w.must(errors.Join(a.Detach(t.Context()), os.Truncate(w.path(), 0)))
	a = w.attach(false)
	if err := <-start(a, volume.OpRead); !errors.Is(err, volume.ErrDamaged) {
		t.Errorf("read lost data: %v", err)
	}
	w.must(a.Detach(t.Context()))
	w.awaitDamage(volume.Range{End: 4096})
}

func TestLostChecksums(t *testing.T) {
	w := newFixture(t)
	sums, states := layer.FlatSidecars(w.path())
	for listed, name := range []string{sums, states} { // An operator deletes the states to accept the data as it is.
		w.must(os.Remove(name))
		w.reopen()
		if got := w.List(); len(got) != listed {
			t.Errorf("without %s, the store lists %v", name, got)
		}
	}
}
