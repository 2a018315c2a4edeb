package replica_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

func TestPrimaryCannotChangeTheBaseOfAClone(t *testing.T) {
	forged := bytes.Repeat([]byte("x"), region)
	for _, tt := range []struct {
		name   string
		attack func(*disk, *replica.Session) error
		want   error
	}{
		{"repair", func(_ *disk, s *replica.Session) error { return s.Repair(1, forged, 0, false) }, nil},
		{"repair after a scrub", func(d *disk, s *replica.Session) error {
			d.snapshotStates(s, 1)
			return s.Repair(1, forged, 0, false)
		}, nil},
		{"repair of a later snapshot", func(d *disk, s *replica.Session) error {
			d.must(s.Snapshot(2, 3))
			return s.Repair(2, forged, 0, false)
		}, nil},
		{"a new snapshot with the same ID", func(d *disk, s *replica.Session) error {
			d.write(s, 0, 'x', 2)
			return s.Snapshot(1, 3)
		}, replica.ErrInUse},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d := newDisk(t)
			parent := d.openSession("v", 1)
			d.must(parent.Resize(2 * region))
			d.write(parent, 0, 'a', 1)
			d.must(parent.Snapshot(1, 2))
			d.must(parent.Flush())
			_, err := d.store.Create(replica.CreateSpec{VolumeID: "clone", ReplicaID: 1, Size: 2 * region, Base: layer.BaseRef{Volume: "v", Snapshot: 1}})
			d.must(err)
			if err := tt.attack(d, parent); !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v", err, tt.want)
			}
			if !d.holds(d.openSession("clone", 1), 0, 'a') {
				t.Error("the clone has changed")
			}
		})
	}
}

// connect opens a session whose requests share a memory budget, which may be nil.
func (d *disk) connect(memory *semaphore.Weighted) primary {
	ours, theirs := net.Pipe()
	var serving sync.WaitGroup
	serving.Go(func() {
		_ = replica.Serve(d.t.Context(), theirs, d.store, func(_ context.Context, g wire.Greeting) (replica.Access, error) {
			access := replica.Access{Epoch: g.Epoch, ReadWrite: true}
			if memory != nil {
				access.Budget = &replica.Budget{Memory: memory, Turns: pace.NewTurns(time.Hour)}
			}
			return access, nil
		})
	})
	d.t.Cleanup(func() { _ = ours.Close(); serving.Wait() })
	h := primary{d.t, ours}
	h.must(wire.Header{Verb: wire.Hello}, wire.Greeting{ClusterID: "c", VolumeID: "v", ReplicaID: 1, Epoch: 1}.Marshal())
	return h
}

// send writes a request's header, and does not wait for the reply.
func (h primary) send(head wire.Header) {
	h.t.Helper()
	b := make([]byte, wire.HeaderSize)
	head.Put(b)
	if _, err := h.nc.Write(b); err != nil {
		h.t.Fatal(err)
	}
}

// These requests have no payload, but make the replica read their whole range.
func TestOversizedRangeEndsTheConnection(t *testing.T) {
	for _, verb := range []wire.Verb{wire.Revert, wire.Sums} {
		h := newDisk(t).connect(nil)
		h.send(wire.Header{Verb: verb, Snapshot: 1, Len: volume.MaxRequest + region})
		if reply, err := wire.ReadHeader(h.nc, make([]byte, wire.HeaderSize)); !errors.Is(err, io.EOF) {
			t.Errorf("got %+v, %v; want the end of the connection", reply, err)
		}
	}
}

// A request cannot be canceled, so the budget must also limit those that need much time but little memory.
func TestLongRangesWaitForTheBudget(t *testing.T) {
	for _, verb := range []wire.Verb{wire.Changed, wire.Zero, wire.Trim} {
		synctest.Test(t, func(t *testing.T) {
			memory := semaphore.NewWeighted(volume.MaxRequest)
			h := newDisk(t).connect(memory)
			memory.TryAcquire(1)
			h.send(wire.Header{Verb: verb, Len: 1 << 40})
			_ = h.nc.SetReadDeadline(time.Now().Add(time.Second))
			if _, err := wire.ReadHeader(h.nc, make([]byte, wire.HeaderSize)); err == nil {
				t.Errorf("a request of type %d was served beyond the budget", verb)
			}
		})
	}
}

func TestRequestsWaitForTheMemoryBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := semaphore.NewWeighted(region)
		h := newDisk(t).connect(memory)
		if !memory.TryAcquire(region) { // as another connection of the peer would
			t.Fatal("an idle connection holds memory")
		}
		h.send(wire.Header{Verb: wire.Read, Len: 512})
		replied := make(chan struct{})
		go func() {
			defer close(replied)
			_, _ = io.CopyN(io.Discard, h.nc, wire.HeaderSize+512)
		}()
		synctest.Wait()
		select {
		case <-replied:
			t.Error("a request was served beyond the budget")
		default:
		}
		memory.Release(region)
		<-replied
		h.must(wire.Header{Verb: wire.Read, Len: region}, nil)
		h.send(wire.Header{Verb: wire.Write, Len: 512, Payload: 512}) // the payload never arrives
		_ = h.nc.Close()
		synctest.Wait()
		if !memory.TryAcquire(region) {
			t.Error("a closed connection holds memory")
		}
	})
}

func TestBufferedRequestsAreDroppedWithTheConnection(t *testing.T) {
	const sent = 500
	var executed atomic.Int32
	count := func(wire.Header) error {
		executed.Add(1)
		return nil
	}
	ours, theirs := net.Pipe()
	store := newDisk(t).store
	var serving sync.WaitGroup
	serving.Go(func() {
		_ = replica.Serve(t.Context(), theirs, store, func(_ context.Context, g wire.Greeting) (replica.Access, error) {
			budget := &replica.Budget{Memory: semaphore.NewWeighted(1 << 30), Turns: pace.NewTurns(time.Hour)}
			return replica.Access{Epoch: g.Epoch, ReadWrite: true, Check: count, Budget: budget}, nil
		})
	})
	primary{t, ours}.must(wire.Header{Verb: wire.Hello}, wire.Greeting{ClusterID: "c", VolumeID: "v", ReplicaID: 1, Epoch: 1}.Marshal())
	head := make([]byte, wire.HeaderSize)
	wire.Header{Verb: wire.Sums, Len: region}.Put(head)
	_, _ = ours.Write(bytes.Repeat(head, sent))
	_ = ours.Close()
	serving.Wait()
	if n := executed.Load(); n == 0 || n == sent {
		t.Errorf("%d of %d requests were executed", n, sent)
	}
}
