package move

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/storetest"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

const testSize = 4 << 20

// memoryAttachment serves a memory device, which completes its requests in random order.
type memoryAttachment struct {
	*volumetest.MemDevice
	ctx context.Context
	end context.CancelFunc
}

func (m memoryAttachment) Done() <-chan struct{}          { return m.ctx.Done() }
func (m memoryAttachment) Err() error                     { return m.ctx.Err() }
func (m memoryAttachment) Detach(context.Context) error   { m.end(); return nil }
func (m memoryAttachment) Abandon()                       { m.end() }
func (m memoryAttachment) Status() *argonv1.PrimaryStatus { return &argonv1.PrimaryStatus{} }

func (m memoryAttachment) Promise(context.Context, time.Duration) error { return nil }

func (m memoryAttachment) Ready() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

// fixture is an attached volume in the mirror that can move to the store "big".
type fixture struct {
	*storetest.Records
	source, target *volumetest.MemDevice
	attached       volume.Attachment
	// loseReply makes the update that switches stores report an error although it succeeded.
	loseReply atomic.Bool
}

func newFixture(t *testing.T, seed uint64) *fixture {
	f := &fixture{Records: storetest.NewRecords(), source: volumetest.New(testSize, seed), target: volumetest.New(testSize, seed)}
	f.Put(&catalogv1.Volume{Meta: &argonv1.Meta{Id: "v"}, SizeBytes: testSize, Epoch: 1, Replicas: []*argonv1.Replica{{Id: 1}}})
	attacher := &Attacher{Stores: f, Catalog: f, View: f, Note: func(string, volume.Note) {}}
	f.attached, _ = attacher.Attach(t.Context(), volume.AttachRequest{VolumeID: "v"})
	t.Cleanup(func() {
		f.attached.Abandon()
		_, _ = f.source.Close(), f.target.Close()
	})
	f.write(t, 0, bytes.Repeat([]byte{'a'}, testSize/2))
	return f
}

func (f *fixture) Attach(_ context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	m := memoryAttachment{MemDevice: f.source}
	if req.MoveAttempt != 0 {
		m.MemDevice = f.target
	}
	m.ctx, m.end = context.WithCancel(context.Background())
	return m, nil
}

func (f *fixture) UpdateVolume(ctx context.Context, id string, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error) {
	v, err := f.Records.UpdateVolume(ctx, id, change)
	if record.External(v) && f.loseReply.Swap(false) {
		return nil, errors.New("connection lost")
	}
	return v, err
}

func (f *fixture) requestMove(attempt uint64) {
	f.Change("v", func(v *catalogv1.Volume) {
		v.Move = &argonv1.VolumeMove{Store: "big", Attempt: attempt}
		v.RbdImages = []*argonv1.RbdImage{{Store: "big", State: argonv1.RbdImageState_RBD_IMAGE_STATE_READY}}
	})
}

func (f *fixture) write(t *testing.T, off int64, data []byte) {
	if err := storetest.Do(f.attached, volume.SparseWrite(off, data)); err != nil {
		t.Error(err)
	}
}

func TestMoveKeepsConcurrentWrites(t *testing.T) {
	const writers, share = 8, testSize / 8
	for seed := range uint64(20) {
		f := newFixture(t, seed)
		f.loseReply.Store(seed%2 == 1)
		want := f.source.Bytes()
		var writing sync.WaitGroup
		for w := range int64(writers) {
			writing.Go(func() {
				random := rand.New(rand.NewPCG(seed, uint64(w)))
				for moved := false; !moved; {
					moved = record.External(f.Volume("v")) // One more write follows the move.
					off := w*share + random.Int64N(share/512-8)*512
					data := bytes.Repeat([]byte{byte(random.IntN(4))}, (1+random.IntN(8))*512)
					f.write(t, off, data)
					copy(want[off:], data)
				}
			})
		}
		f.requestMove(0)
		writing.Wait()
		if !bytes.Equal(f.target.Bytes(), want) {
			t.Fatalf("seed %d: the target differs from the acknowledged writes", seed)
		}
	}
}

func TestMoveFlushesTargetAndDiscardsSource(t *testing.T) {
	f := newFixture(t, 1)
	f.requestMove(0)
	v := f.Await(t, "v", record.External)
	if f.target.PowerCut(); !bytes.Equal(f.target.Bytes(), f.source.Bytes()) {
		t.Error("the target lost data in a power failure")
	}
	if v.GetMove() != nil || !record.BeingRemoved(v.GetReplicas()[0]) {
		t.Errorf("record after the move = %v", v)
	}
}

func TestFailedMoveKeepsSource(t *testing.T) {
	for name, fail := range map[string]func(*fixture){
		"target fails": func(f *fixture) {
			f.target.SetHook(func(*volume.Request) error { return syscall.EIO })
			f.requestMove(0)
		},
		"target hangs": func(f *fixture) {
			f.target.Stall()
			f.requestMove(0)
		},
		"attempt of an earlier primary": func(f *fixture) { f.requestMove(7) },
		"canceled": func(f *fixture) {
			f.target.Stall()
			f.requestMove(0)
			synctest.Wait()
			f.Change("v", func(v *catalogv1.Volume) { driver.CancelMove(v, time.Now()) })
			f.target.Resume()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 1)
				fail(f)
				time.Sleep(time.Hour)
				v := f.Volume("v")
				if record.External(v) || record.BeingRemoved(v.GetReplicas()[0]) || record.RBDImageIn(v, "big") != nil || v.GetMove().GetAttempt() != 0 {
					t.Errorf("record = %v, want the source kept and the target discarded", v)
				}
				if f.write(t, 0, make([]byte, 512)); f.source.Bytes()[0] != 0 {
					t.Error("a write did not reach the source")
				}
			})
		})
	}
}

func TestSwitchWaitsForPromises(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		promiser, start := f.attached.(volume.Promiser), time.Now()
		if err := promiser.Promise(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		f.requestMove(0)
		if synctest.Wait(); promiser.Promise(t.Context(), time.Minute) == nil {
			t.Error("a promise was renewed during the switch")
		}
		if f.Await(t, "v", record.External); time.Since(start) < time.Minute {
			t.Error("the volume switched stores while a promise was valid")
		}
	})
}

// instantAttachment completes every request at once.
type instantAttachment struct{ volume.Attachment }

func (instantAttachment) Submit(r *volume.Request) { r.Done(nil) }

// BenchmarkSubmit measures what the wrapper adds to every request of every volume.
func BenchmarkSubmit(b *testing.B) {
	a, r := &attachment{}, &volume.Request{Op: volume.OpWrite, Done: func(error) {}}
	a.current.Store(new(volume.Attachment(instantAttachment{})))
	b.ReportAllocs()
	for b.Loop() {
		a.Submit(r)
	}
}
