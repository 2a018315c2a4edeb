package mirror_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	testSize = 8 << 20
	testWait = 30 * time.Second // detects hangs; not a performance bound
)

var greeting = wire.Greeting{ClusterID: "c", VolumeID: "v", ReplicaID: 1, Epoch: 3}

// replicaServer serves one replica on loopback.
type replicaServer struct {
	t     *testing.T
	store *replica.Store
	ln    net.Listener

	ends chan error // receives the result of each connection

	mu    sync.Mutex
	conns []net.Conn
}

func newReplicaServer(t *testing.T) *replicaServer {
	t.Helper()
	store, err := replica.Open(replica.Options{
		FS: layer.OS{}, Dir: t.TempDir(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: testSize}); err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &replicaServer{t: t, store: store, ln: ln, ends: make(chan error, 100)}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			nc, err := ln.Accept()
			if err != nil {
				return
			}
			s.mu.Lock()
			s.conns = append(s.conns, nc)
			s.mu.Unlock()
			wg.Go(func() { s.ends <- replica.Serve(ctx, nc, store, allowAll) })
		}
	})
	t.Cleanup(func() {
		cancel()
		_ = ln.Close()
		wg.Wait()
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// cut closes all connections.
func (s *replicaServer) cut() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		_ = c.Close()
	}
}

func (s *replicaServer) dial() net.Conn {
	s.t.Helper()
	nc, err := net.Dial("tcp", s.ln.Addr().String())
	if err != nil {
		s.t.Fatal(err)
	}
	return nc
}

func (s *replicaServer) link(g wire.Greeting) (mirror.Link, wire.Info, error) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testWait)
	defer cancel()
	remote := &mirror.Remote{ExtraConns: 3, Connect: func(context.Context) (net.Conn, error) { return net.Dial("tcp", s.ln.Addr().String()) }}
	return remote.Link(ctx, g)
}

// call sends a message and waits for the response.
func call(t *testing.T, l mirror.Link, asked wire.Message) (wire.Info, error) {
	t.Helper()
	type answer struct {
		info wire.Info
		err  error
	}
	answers := make(chan answer, 1)
	l.Send(&mirror.Message{Message: asked, Done: func(i wire.Info, err error) { answers <- answer{i, err} }}, false)
	select {
	case a := <-answers:
		return a.info, a.err
	case <-time.After(testWait):
		t.Fatal("timed out waiting for a response")
		panic("unreachable")
	}
}

func TestRemoteLink(t *testing.T) {
	s := newReplicaServer(t)
	l, info, err := s.link(greeting)
	if err != nil {
		t.Fatal(err)
	}
	if info.Health != wire.Good || info.Incarnation != 1 {
		t.Errorf("sealed: %+v", info)
	}
	data := make([]byte, 1<<20)
	_, _ = rand.Read(data)
	must := func(m wire.Message) wire.Info {
		t.Helper()
		info, err := call(t, l, m)
		if err != nil {
			t.Fatalf("%v: %v", m.Verb, err)
		}
		return info
	}
	read := func(off int64, n int) []byte {
		t.Helper()
		b := make([]byte, n)
		must(wire.Message{Verb: wire.Read, Off: off, Len: int64(n), Data: b})
		return b
	}
	must(wire.Message{Verb: wire.Write, Off: 512, Len: int64(len(data)), Data: data})
	if !bytes.Equal(read(512, len(data)), data) {
		t.Error("read does not return the written data")
	}
	must(wire.Message{Verb: wire.Zero, Off: 1024, Len: 512})
	must(wire.Message{Verb: wire.Trim, Off: 2048, Len: 512, FUA: true})
	copy(data[512:1024], make([]byte, 512))
	copy(data[1536:2048], make([]byte, 512))
	must(wire.Message{Verb: wire.Flush})
	if !bytes.Equal(read(512, len(data)), data) {
		t.Error("wrong range was zeroed")
	}
	if _, err := call(t, l, wire.Message{Verb: wire.Read, Off: testSize, Len: 512, Data: make([]byte, 512)}); err == nil {
		t.Error("read beyond the end succeeded")
	}
	must(wire.Message{Verb: wire.Write, Off: 2 << 20, Len: 512, Data: data[:512], Generation: 7})
	bits := make([]byte, 1)
	if must(wire.Message{Verb: wire.Changed, Len: testSize, Data: bits, Generation: 7}); bits[0] != 1<<2 {
		t.Errorf("changed since generation 7: %b", bits)
	}
	must(wire.Message{Verb: wire.Snapshot, Snapshot: 1, Generation: 8})
	sums, region := make([]byte, wire.SumSize), make([]byte, 1<<20)
	ofSnapshot := wire.Message{Snapshot: 1, Off: 2 << 20, Len: 1 << 20, Data: region}
	ofSnapshot.Verb = wire.Salvage
	if must(ofSnapshot); !bytes.Equal(region[:512], data[:512]) {
		t.Error("verified snapshot read does not return the written data")
	}
	ofSnapshot.Verb, ofSnapshot.Data = wire.Sums, sums
	if must(ofSnapshot); sums[0] != wire.SumSame {
		t.Errorf("snapshot checksum has state %d, want SumSame", sums[0])
	}
	ofSnapshot.Verb, ofSnapshot.Data = wire.Repair, make([]byte, 1<<20)
	must(ofSnapshot)
	ofSnapshot.Verb, ofSnapshot.Data = wire.Salvage, region
	if must(ofSnapshot); !bytes.Equal(region[:512], data[:512]) {
		t.Error("a repair has changed intact data")
	}
	if info := must(wire.Message{Verb: wire.BeginSync, Base: 7, Generation: 8}); info.Incarnation != 2 || info.Health != wire.Syncing || info.Emptied {
		t.Errorf("after BeginSync with a base: %+v", info)
	}
	if !bytes.Equal(read(512, 512), data[:512]) {
		t.Error("a replica with a base was emptied")
	}
	if info := must(wire.Message{Verb: wire.BeginSync, Generation: 9}); info.Incarnation != 3 || info.Health != wire.Syncing || !info.Emptied {
		t.Errorf("after BeginSync: %+v", info)
	}
	if !bytes.Equal(read(0, 4096), make([]byte, 4096)) {
		t.Error("BeginSync without a base did not empty the replica")
	}
	must(wire.Message{Verb: wire.EndSync})
	l.Close(true)
	if _, err := call(t, l, wire.Message{Verb: wire.Flush}); !errors.Is(err, wire.ErrSessionOver) {
		t.Errorf("message after Close: got %v, want ErrSessionOver", err)
	}
}

func TestRemoteLinkRefused(t *testing.T) {
	s := newReplicaServer(t)
	l, _, err := s.link(greeting)
	if err != nil {
		t.Fatal(err)
	}
	older, foreign, none := greeting, greeting, greeting
	older.Epoch = 2
	foreign.ClusterID = "d"
	none.ReplicaID = 9
	_, _, err = s.link(older)
	if sealed := (*wire.SealedError)(nil); !errors.As(err, &sealed) || sealed.Epoch != 3 {
		t.Errorf("an older epoch: %v", err)
	}
	if _, _, err = s.link(foreign); err == nil {
		t.Error("accepted a primary from another cluster")
	}
	if _, _, err = s.link(none); err == nil {
		t.Error("sealed a nonexistent replica")
	}
	// A newer primary ends the older one's session.
	newer := greeting
	newer.Epoch = 4
	l2, _, err := s.link(newer)
	if err != nil {
		t.Fatal(err)
	}
	defer l2.Close(false)
	if _, err := call(t, l, wire.Message{Verb: wire.Write, Len: 512, Data: make([]byte, 512)}); !errors.Is(err, wire.ErrSessionOver) {
		t.Errorf("a write of an older epoch: %v", err)
	}
	select {
	case <-l.Done():
	case <-time.After(testWait):
		t.Error("Done was not closed after the session ended")
	}
	l.Close(false)
}

// TestRemoteLinkBreaks cuts the connection under load. Every message must complete exactly once,
// and Close must return only after the last message has completed.
func TestRemoteLinkBreaks(t *testing.T) {
	s := newReplicaServer(t)
	for round := range 20 {
		l, _, err := s.link(greeting)
		if err != nil {
			t.Fatal(err)
		}
		const messages = 200
		var mu sync.Mutex
		answers := make([]int, messages)
		begun := make(chan struct{})
		for i := range messages {
			data := make([]byte, 4096)
			l.Send(&mirror.Message{Message: wire.Message{Verb: wire.Write, Off: int64(i) * 4096, Len: 4096, Data: data}, Done: func(_ wire.Info, err error) {
				mu.Lock()
				defer mu.Unlock()
				if err == nil && i == round*5 {
					close(begun)
				}
				answers[i]++
				data[0]++ // the caller owns the buffer again and writes to it
			}}, i%2 == 0)
		}
		select {
		case <-begun:
		case <-time.After(testWait):
			t.Fatal("timed out waiting for a response")
		}
		s.cut()
		<-l.Done()
		l.Close(false)
		mu.Lock()
		for i, n := range answers {
			if n != 1 {
				t.Errorf("round %d: message %d completed %d times", round, i, n)
			}
		}
		mu.Unlock()
	}
}

func TestServeGarbage(t *testing.T) {
	frame := func(h wire.Header, payload ...byte) []byte {
		b := make([]byte, wire.HeaderSize)
		h.Put(b)
		return append(b, payload...)
	}
	hello := greeting.Marshal()
	welcome := frame(wire.Header{Verb: wire.Hello, Payload: uint32(len(hello))}, hello...)
	for name, bad := range map[string][]byte{
		"noise":                          bytes.Repeat([]byte("garbage!"), 100),
		"no hello":                       frame(wire.Header{Verb: wire.Flush}),
		"an empty hello":                 frame(wire.Header{Verb: wire.Hello}),
		"a second hello":                 append(bytes.Clone(welcome), welcome...),
		"noise after the hello":          append(bytes.Clone(welcome), bytes.Repeat([]byte{0xff}, 64)...),
		"a write with a mismatched size": append(bytes.Clone(welcome), frame(wire.Header{Verb: wire.Write, Len: 1024, Payload: 512}, make([]byte, 512)...)...),
		"a flush with a payload":         append(bytes.Clone(welcome), frame(wire.Header{Verb: wire.Flush, Payload: 4}, 1, 2, 3, 4)...),
		"a huge list":                    append(bytes.Clone(welcome), frame(wire.Header{Verb: wire.Changed, Len: 1<<63 - 1})...),
		"a huge read":                    append(bytes.Clone(welcome), frame(wire.Header{Verb: wire.Read, Len: 1 << 40})...),
	} {
		t.Run(name, func(t *testing.T) {
			s := newReplicaServer(t)
			nc := s.dial()
			defer nc.Close()
			if err := nc.SetDeadline(time.Now().Add(testWait)); err != nil {
				t.Fatal(err)
			}
			if _, err := nc.Write(bad); err != nil {
				t.Fatal(err)
			}
			// The server closes the connection; a reset counts as well.
			_, err := io.Copy(io.Discard, nc)
			if timeout := net.Error(nil); errors.As(err, &timeout) && timeout.Timeout() {
				t.Fatal("garbage does not end the connection")
			}
			if err := <-s.ends; err == nil {
				t.Error("Serve returned no error")
			}
			// The server still accepts new connections.
			l, _, err := s.link(greeting)
			if err != nil {
				t.Fatal(err)
			}
			l.Close(false)
		})
	}
}

// FuzzServe checks that no input from a peer makes the server panic or hang.
func FuzzServe(f *testing.F) {
	hello := greeting.Marshal()
	b := make([]byte, wire.HeaderSize)
	wire.Header{Verb: wire.Hello, Payload: uint32(len(hello))}.Put(b)
	f.Add(append(b, hello...), uint8(wire.Write), int64(0), int64(512), uint32(512))
	f.Add(append(b, hello...), uint8(wire.Read), int64(1<<62), int64(1<<62), uint32(0))
	f.Add([]byte("x"), uint8(0), int64(-1), int64(-1), uint32(0))
	store, err := replica.Open(replica.Options{FS: layer.OS{}, Dir: f.TempDir(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = store.Close() })
	if _, err := store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20}); err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, first []byte, typ uint8, off, n int64, payload uint32) {
		here, there := net.Pipe()
		var wg sync.WaitGroup
		wg.Go(func() { _ = replica.Serve(t.Context(), there, store, allowAll) })
		wg.Go(func() { _, _ = io.Copy(io.Discard, here) })
		_ = here.SetWriteDeadline(time.Now().Add(testWait))
		_, _ = here.Write(first)
		b := make([]byte, wire.HeaderSize, wire.HeaderSize+int(payload%4096))
		wire.Header{Verb: wire.Verb(typ), Off: off, Len: n, Payload: payload % 4096}.Put(b)
		_, _ = here.Write(b[:cap(b)])
		_ = here.Close()
		wg.Wait()
	})
}
