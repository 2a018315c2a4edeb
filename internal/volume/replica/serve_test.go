package replica_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// primary is the client end of a connection.
type primary struct {
	t  *testing.T
	nc net.Conn
}

func (h primary) roundTrip(head wire.Header, payload []byte) (wire.Header, []byte) {
	h.t.Helper()
	head.Payload = uint32(len(payload))
	b := make([]byte, wire.HeaderSize)
	head.Put(b)
	if _, err := h.nc.Write(append(b, payload...)); err != nil {
		h.t.Fatal(err)
	}
	answer, err := wire.ReadHeader(h.nc, b)
	if err != nil {
		h.t.Fatal(err)
	}
	data := make([]byte, answer.Payload)
	if _, err := io.ReadFull(h.nc, data); err != nil {
		h.t.Fatal(err)
	}
	return answer, data
}

func (h primary) must(head wire.Header, payload []byte) []byte {
	h.t.Helper()
	answer, data := h.roundTrip(head, payload)
	if answer.Status != wire.OK {
		h.t.Fatalf("request of verb %d: status %d: %s", head.Verb, answer.Status, data)
	}
	return data
}

// All layer operations also work over a connection.
func TestServeSnapshots(t *testing.T) {
	d := newDisk(t)
	ours, theirs := net.Pipe()
	var wg sync.WaitGroup
	wg.Go(func() { _ = replica.Serve(t.Context(), theirs, d.store, allowAll) })
	defer wg.Wait()
	defer ours.Close()
	h := primary{t, ours}
	h.must(wire.Header{Verb: wire.Hello}, wire.Greeting{ClusterID: "c", VolumeID: "v", ReplicaID: 1, Epoch: 1}.Marshal())

	h.must(wire.Header{Verb: wire.Write, Len: 512, Generation: 1}, sector)
	h.must(wire.Header{Verb: wire.Prepare}, nil)
	h.must(wire.Header{Verb: wire.Snapshot, Snapshot: 1, Generation: 2}, nil)
	h.must(wire.Header{Verb: wire.Zero, Len: 512, Generation: 2}, nil)
	if got := h.must(wire.Header{Verb: wire.Read, Snapshot: 1, Len: 512}, nil); !bytes.Equal(got, sector) {
		t.Error("snapshot data differs from the data written")
	}
	if got := h.must(wire.Header{Verb: wire.Changed, Snapshot: 1, Len: region, Generation: 0}, nil); !bytes.Equal(got, []byte{1}) {
		t.Errorf("snapshot allocation bitmap = %x, want 01", got)
	}
	if got := h.must(wire.Header{Verb: wire.Changed, Snapshot: 1, Len: region, Generation: 2}, nil); !bytes.Equal(got, []byte{0}) {
		t.Errorf("snapshot change bitmap = %x, want 00", got)
	}
	sums, err := wire.ParseSums(h.must(wire.Header{Verb: wire.Sums, Snapshot: 1, Len: region}, nil))
	if err != nil || len(sums) != 1 || sums[0].State != wire.SumSame {
		t.Errorf("%+v, %v", sums, err)
	}
	d.rot("00000000", 7)
	verified := wire.Header{Verb: wire.Salvage, Snapshot: 1, Len: region}
	if answer, text := h.roundTrip(verified, nil); answer.Status != wire.Damaged {
		t.Errorf("verified read of a corrupt snapshot: status %d: %s", answer.Status, text)
	}
	h.must(wire.Header{Verb: wire.Repair, Snapshot: 1, Len: region}, append(bytes.Clone(sector), make([]byte, region-512)...))
	if got := h.must(verified, nil); !bytes.Equal(got[:512], sector) {
		t.Error("repaired data differs from the original")
	}
	for _, verb := range []wire.Verb{wire.Read, wire.Changed, wire.Revert, wire.Sums} {
		if answer, _ := h.roundTrip(wire.Header{Verb: verb, Snapshot: 2, Len: 512}, nil); answer.Status != wire.NoSnapshot {
			t.Errorf("verb %d on a missing snapshot: status %d", verb, answer.Status)
		}
	}
	h.must(wire.Header{Verb: wire.Revert, Snapshot: 1, Len: region, Generation: 3}, nil)
	if got := h.must(wire.Header{Verb: wire.Read, Len: 512}, nil); !bytes.Equal(got, sector) {
		t.Error("reverted data differs from the snapshot")
	}
	h.must(wire.Header{Verb: wire.Resize, Len: 2 * region}, nil)
	sums, err = wire.ParseSums(h.must(wire.Header{Verb: wire.Sums, Len: 2 * region, Generation: 9}, nil))
	if err != nil || len(sums) != 2 || sums[0].State != wire.SumSame || sums[0].Sum == sums[1].Sum {
		t.Errorf("%+v, %v", sums, err)
	}
	if got := h.must(wire.Header{Verb: wire.Read, Len: region}, nil); !bytes.Equal(got[:512], sector) {
		t.Error("verified read returned wrong data")
	}
	f, err := d.fs.Open("/volumes/v/1/layer-00000001.data", false)
	d.must(err)
	_, err = f.WriteAt([]byte{1}, 0)
	d.must(err)
	if answer, text := h.roundTrip(wire.Header{Verb: wire.Read, Len: region}, nil); answer.Status != wire.Damaged {
		t.Errorf("verified read of corrupt data: status %d: %s", answer.Status, text)
	}
	info, err := wire.ParseInfo(h.must(wire.Header{Verb: wire.BeginSync, Generation: 10, Len: 3 * region}, nil))
	if err != nil || !info.Emptied {
		t.Errorf("%+v, %v", info, err)
	}
	h.must(wire.Header{Verb: wire.Zero, Off: 2 * region, Len: region, Generation: 10}, nil)
	h.must(wire.Header{Verb: wire.EndSync}, nil)
	h.must(wire.Header{Verb: wire.Close}, nil)
}

// allowAll is the replica.Authorizer of tests that have no catalog.
func allowAll(_ context.Context, g wire.Greeting) (replica.Access, error) {
	return replica.Access{Epoch: g.Epoch, ReadWrite: true}, nil
}
