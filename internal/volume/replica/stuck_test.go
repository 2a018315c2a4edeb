package replica_test

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// stuckFS is a file system whose writes or syncs block while the corresponding flag is set, until
// unblock is called.
type stuckFS struct {
	layer.FS
	writes, syncs atomic.Bool

	free    chan struct{} // closed by unblock
	unblock func()
}

func newStuckFS() *stuckFS {
	free := make(chan struct{})
	return &stuckFS{FS: layer.OS{}, free: free, unblock: sync.OnceFunc(func() { close(free) })}
}

type stuckFile struct {
	layer.File
	fs *stuckFS
}

func (s *stuckFS) Open(name string, create bool) (layer.File, error) {
	f, err := s.FS.Open(name, create)
	return stuckFile{f, s}, err
}

func (f stuckFile) WriteAt(p []byte, off int64) (int, error) {
	if f.fs.writes.Load() {
		<-f.fs.free
	}
	return f.File.WriteAt(p, off)
}

func (f stuckFile) Sync() error {
	if f.fs.syncs.Load() {
		<-f.fs.free
	}
	return f.File.Sync()
}

// pipelined is a primary that sends requests without waiting for responses.
type pipelined struct {
	t  *testing.T
	nc net.Conn
	id uint64
}

// send sends several frames in a single write.
func (h *pipelined) send(heads ...wire.Header) {
	h.t.Helper()
	var b []byte
	for _, head := range heads {
		var payload []byte
		switch head.Verb {
		case wire.Hello:
			payload = wire.Greeting{ClusterID: "c", VolumeID: "v", ReplicaID: 1, Epoch: 1}.Marshal()
		case wire.Write:
			payload = make([]byte, head.Len)
		}
		h.id++
		head.ID, head.Payload = h.id, uint32(len(payload))
		at := len(b)
		b = append(b, make([]byte, wire.HeaderSize)...)
		head.Put(b[at:])
		b = append(b, payload...)
	}
	if _, err := h.nc.Write(b); err != nil {
		h.t.Fatal(err)
	}
}

func (h *pipelined) answer(want wire.Verb) {
	h.t.Helper()
	if head := h.read(); head.Verb != want || head.Status != wire.OK {
		h.t.Fatalf("got response with verb %d and status %d, want verb %d", head.Verb, head.Status, want)
	}
}

func (h *pipelined) read() wire.Header {
	h.t.Helper()
	head, err := wire.ReadHeader(h.nc, make([]byte, wire.HeaderSize))
	if err != nil {
		h.t.Fatal(err)
	}
	if _, err := io.CopyN(io.Discard, h.nc, int64(head.Payload)); err != nil {
		h.t.Fatal(err)
	}
	return head
}

// serveOn serves a replica on fs and returns a primary that has sent its greeting and written one
// page.
func serveOn(t *testing.T, fs *stuckFS) *pipelined {
	t.Helper()
	h, _ := serveStoreOn(t, fs)
	return h
}

func serveStoreOn(t *testing.T, fs *stuckFS) (*pipelined, *replica.Store) {
	t.Helper()
	store, err := replica.Open(replica.Options{FS: fs, Dir: t.TempDir(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20}); err != nil {
		t.Fatal(err)
	}
	near, far := net.Pipe()
	served := make(chan error, 1)
	go func() { served <- replica.Serve(t.Context(), far, store, allowAll) }()
	t.Cleanup(func() {
		fs.unblock()
		_ = near.Close()
		if err := errors.Join(<-served, store.Close()); err != nil {
			t.Error(err)
		}
	})
	h := &pipelined{t: t, nc: near}
	h.send(wire.Header{Verb: wire.Hello})
	h.answer(wire.Hello)
	h.send(page(0)) // Write once to stamp the region, so that later writes need not wait for the stamp to be persisted.
	h.answer(wire.Write)
	return h, store
}

func page(i int) wire.Header {
	return wire.Header{Verb: wire.Write, Off: int64(i) * 4096, Len: 4096, Generation: 1}
}

// Pings are answered while the disk hangs, and all other requests are answered once it recovers.
func TestStuckDisk(t *testing.T) {
	fs := newStuckFS()
	h := serveOn(t, fs)
	fs.writes.Store(true)
	const writes = 40 // more than there are workers
	for i := range writes {
		h.send(page(i), wire.Header{Verb: wire.Ping})
		h.answer(wire.Ping)
	}
	fs.unblock()
	for range writes {
		h.answer(wire.Write)
	}
	h.send(page(0))
	h.answer(wire.Write)
}

// Completed requests are answered even if another request from the same batch is blocked.
func TestAnswersDoNotWait(t *testing.T) {
	fs := newStuckFS()
	h := serveOn(t, fs)
	fs.syncs.Store(true)
	h.send(page(0), page(1), wire.Header{Verb: wire.Flush})
	h.answer(wire.Write)
	h.answer(wire.Write)
	fs.writes.Store(true)
	h.send(page(0), wire.Header{Verb: wire.Ping})
	h.answer(wire.Ping)
	fs.unblock()
	for range 2 {
		head := h.read()
		if head.Verb != wire.Flush && head.Verb != wire.Write {
			t.Errorf("unexpected response with verb %d", head.Verb)
		}
	}
}

// Suspend disconnects primaries that wait for a hung disk and rejects new sessions. Resume restores
// normal operation.
func TestSuspension(t *testing.T) {
	fs := newStuckFS()
	h, store := serveStoreOn(t, fs)
	r, err := store.Get("v", 1)
	if err != nil {
		t.Fatal(err)
	}
	fs.writes.Store(true)
	h.send(page(0), wire.Header{Verb: wire.Ping})
	h.answer(wire.Ping)
	store.Suspend()
	if _, err := h.nc.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("read from connection: %v, want EOF", err)
	}
	if _, _, err := r.Seal(2, "s"); !errors.Is(err, replica.ErrSuspended) {
		t.Errorf("Seal: %v, want ErrSuspended", err)
	}
	fs.writes.Store(false)
	fs.unblock()
	store.Resume()
	s, _, err := r.Seal(2, "s")
	if err != nil {
		t.Fatal(err)
	}
	if err := s.WriteAt(make([]byte, 4096), 0, 2, false); err != nil {
		t.Error(err)
	}
}
