package restore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/storetest"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

const testSize = 6 * chunkSize

// fixture simulates a store, a catalog and a backup. Only the first testSize bytes of the volume exist.
type fixture struct {
	*storetest.Records
	attacher *Attacher
	device   *volumetest.MemDevice
	backup   []byte
	// step is called before every operation, and after a catalog update. An error fails the operation.
	step func(ctx context.Context, operation string, off int64) error
}

func newFixture(t *testing.T, size uint64) *fixture {
	f := &fixture{Records: storetest.NewRecords(), device: volumetest.New(testSize, 1), backup: make([]byte, testSize)}
	t.Cleanup(func() { _ = f.device.Close() })
	for i, b := range []byte("ab\x00cd") {
		copy(f.backup[i*chunkSize:], bytes.Repeat([]byte{b}, chunkSize))
	}
	clear(f.backup[min(size, testSize):])
	f.Put(newRecord("v", size))
	stale := storetest.NewRecords()
	stale.Put(newRecord("v", size))
	f.attacher = &Attacher{Stores: f, Catalog: f, View: stale, Source: f, Note: func(string, volume.Note) {}}
	return f
}

func newRecord(id string, size uint64) *catalogv1.Volume {
	return &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: id}, SizeBytes: max(size, testSize),
		Restore: &argonv1.VolumeRestore{Blob: &argonv1.BackupBlob{SizeBytes: size, DataBytes: 4 * chunkSize}},
	}
}

func (f *fixture) Map(ctx context.Context, _ *catalogv1.Volume, off, _ int64) ([]byte, error) {
	data := make([]byte, windowSize/chunkSize/8)
	if off > 0 {
		return data, nil
	}
	data[0] = 0b11011
	return data, f.step(ctx, "map", off)
}

func (f *fixture) ReadChunk(ctx context.Context, _ *catalogv1.Volume, p []byte, off int64) error {
	copy(p, f.backup[off:])
	return f.step(ctx, "download", off)
}

func (f *fixture) UpdateVolume(ctx context.Context, id string, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error) {
	if err := f.step(ctx, "commit", 0); err != nil {
		return nil, err
	}
	v, err := f.Records.UpdateVolume(ctx, id, change)
	return v, errors.Join(err, f.step(ctx, "reply", 0))
}

func (f *fixture) Attach(_ context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	f.Change(req.VolumeID, func(v *catalogv1.Volume) { v.Epoch++ })
	m := memoryAttachment{MemDevice: f.device, f: f, ready: make(chan struct{})}
	m.Context, m.end = context.WithCancel(context.Background())
	close(m.ready)
	return m, nil
}

func (f *fixture) attach(t *testing.T, id string) volume.Attachment {
	a, err := f.attacher.Attach(t.Context(), volume.AttachRequest{VolumeID: id, Epoch: f.Volume(id).GetEpoch()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Abandon)
	return a
}

// failDownload makes the download of the second chunk fail until repair is called.
func (f *fixture) failDownload(err error) (repair func()) {
	var repaired atomic.Bool
	f.step = func(_ context.Context, operation string, off int64) error {
		if operation == "download" && off == chunkSize && !repaired.Load() {
			return err
		}
		return nil
	}
	return func() { repaired.Store(true) }
}

// finish waits for the restore, and checks the volume's durable content.
func (f *fixture) finish(t *testing.T, want []byte) {
	t.Helper()
	f.Await(t, "v", func(v *catalogv1.Volume) bool { return v.GetRestore() == nil })
	if f.device.PowerCut(); !bytes.Equal(f.device.Bytes(), want) {
		t.Fatal("the volume differs from the backup with the acknowledged writes")
	}
}

type memoryAttachment struct {
	*volumetest.MemDevice
	context.Context
	f     *fixture
	end   context.CancelFunc
	ready chan struct{}
}

func (m memoryAttachment) Ready() <-chan struct{}       { return m.ready }
func (m memoryAttachment) Detach(context.Context) error { m.end(); return nil }
func (m memoryAttachment) Abandon()                     { m.end() }

func (m memoryAttachment) Status() *argonv1.PrimaryStatus {
	return &argonv1.PrimaryStatus{Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
}

func (m memoryAttachment) Submit(r *volume.Request) {
	if err := errors.Join(m.f.step(m, r.Op.String(), r.Off), m.Err()); err != nil {
		r.Done(err)
		return
	}
	m.MemDevice.Submit(r)
}

// exercise issues random requests near chunk boundaries, and applies acknowledged changes to the model.
func exercise(t *testing.T, a volume.Attachment, model []byte, random *rand.Rand) {
	for range 6 {
		r := &volume.Request{Op: volume.OpRead + volume.Op(random.IntN(4)), Off: (1+random.Int64N(5))*chunkSize - random.Int64N(3)*512, Len: 1024, FUA: true}
		data := make([]byte, r.Len)
		if r.Op <= volume.OpWrite {
			data = bytes.Repeat([]byte{byte(random.Uint32())}, len(data))
			r.Data = data
		}
		switch err := storetest.Do(a, r); {
		case err != nil:
		case r.Op.Changes():
			copy(model[r.Off:], data)
		case !bytes.Equal(r.Data, model[r.Off:][:r.Len]):
			t.Errorf("read at %d returned wrong data", r.Off)
		}
	}
}

// TestFaultAtEveryStep fails one operation, or cuts the power there, and lets a new primary resume.
func TestFaultAtEveryStep(t *testing.T) {
	// The first blob ends inside a sector. The second has two chunks per segment.
	for _, size := range []uint64{5*chunkSize - 700, 64 << 30} {
		for n := range int64(64) {
			synctest.Test(t, func(t *testing.T) {
				f, crash, at := newFixture(t, size), n%2 == 0, n/2+1
				var steps atomic.Int64
				var resumed atomic.Bool
				f.step = func(_ context.Context, operation string, off int64) error {
					if operation == "download" || operation == "commit" {
						time.Sleep(time.Duration(1+(off/chunkSize+at)%5) * 400 * time.Millisecond)
					}
					if step := steps.Add(1); step == at || crash && step > at && !resumed.Load() {
						return errors.New("injected fault")
					}
					return nil
				}
				model, random := bytes.Clone(f.backup), rand.New(rand.NewPCG(size, uint64(n)))
				first := f.attach(t, "v")
				var client sync.WaitGroup
				client.Go(func() { exercise(t, first, model, random) })
				time.Sleep(time.Minute)
				first.Abandon()
				client.Wait()
				f.device.PowerCut()
				resumed.Store(true)
				exercise(t, f.attach(t, "v"), model, random)
				f.finish(t, model)
			})
		}
	}
}

func TestRequestsWaitForFailedChunk(t *testing.T) {
	for _, cause := range []error{errors.New("unreachable \xff"), volume.ErrDamaged} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, testSize)
			repair := f.failDownload(cause)
			a, done := f.attach(t, "v"), make(chan error, 1)
			a.Submit(&volume.Request{Op: volume.OpTrim, Off: chunkSize, Len: 512, FUA: true, Done: func(err error) { done <- err }})
			time.Sleep(time.Minute)
			r := f.Volume("v").GetRestore()
			if !strings.Contains(r.GetProblem(), "1048576-2097151") || r.GetDamaged() != errors.Is(cause, volume.ErrDamaged) || r.GetDoneBytes() != 3*chunkSize {
				t.Errorf("restore = %v, want the problem, and the other chunks copied", r)
			}
			if len(done) > 0 || a.Status().GetCondition() != argonv1.VolumeCondition_VOLUME_CONDITION_WAITING {
				t.Errorf("status = %v, want a waiting request", a.Status())
			}
			_ = a.(nbd.Extents).Extents(chunkSize, 512, func(_ int64, _, zero bool) bool {
				if zero {
					t.Error("missing data is reported as a hole")
				}
				return false
			})
			repair()
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			clear(f.backup[chunkSize:][:512])
			f.finish(t, f.backup)
		})
	}
}

func TestAllowDamage(t *testing.T) {
	f := newFixture(t, 1<<40)
	f.Change("v", func(v *catalogv1.Volume) { v.Restore.AllowDamage = true })
	f.failDownload(volume.ErrDamaged)
	want := bytes.Clone(f.backup)
	clear(want[chunkSize:][:chunkSize])
	f.attach(t, "v")
	f.finish(t, want)
	if lost := f.Volume("v").GetLostRanges(); len(lost) != 1 || lost[0].GetStart() != chunkSize || lost[0].GetEnd() != 2*chunkSize {
		t.Errorf("lost ranges = %v, want the second chunk", lost)
	}
	if _, wrapped := f.attach(t, "v").(*attachment); wrapped {
		t.Error("a restored volume is wrapped")
	}
}

func TestDeposedPrimaryRecordsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, testSize)
		f.failDownload(nil)
		f.device.Stall()
		a := f.attach(t, "v")
		f.Change("v", func(v *catalogv1.Volume) { v.Epoch++ })
		f.device.Resume()
		if <-a.Done(); f.Volume("v").GetRestore() == nil {
			t.Error("a deposed primary finished the restore")
		}
	})
}

func TestStalledVolumesAreBoundedAndStarveNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const volumes = 20
		f := newFixture(t, testSize)
		var stalled atomic.Int64
		var healthy atomic.Bool
		f.step = func(ctx context.Context, operation string, _ int64) error {
			if operation == "download" && !healthy.Load() {
				stalled.Add(1)
				<-ctx.Done()
			}
			return ctx.Err()
		}
		for i := range volumes {
			f.Put(newRecord(fmt.Sprint(i), testSize))
			f.attach(t, fmt.Sprint(i))
		}
		if synctest.Wait(); stalled.Load() > sharedSlots+volumes {
			t.Errorf("%d downloads are in flight", stalled.Load())
		}
		healthy.Store(true)
		f.attach(t, "v")
		f.finish(t, f.backup)
	})
}

func TestAbortListsUnfilledSegments(t *testing.T) {
	v := newRecord("v", 1<<30)
	v.Restore.Filled = bytes.Repeat([]byte{0x0f}, 100)
	Abort(v)
	lost := v.GetLostRanges()
	if v.GetRestore() != nil || len(lost) != MaxLostRanges || lost[0].GetStart() != 4*chunkSize || lost[len(lost)-1].GetEnd() != 1<<30 {
		t.Errorf("record = %v", v)
	}
}
