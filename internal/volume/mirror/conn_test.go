package mirror_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// echo is a server that responds to hellos and pings until it is muted.
type echo struct {
	session uint64
	pings   atomic.Int32
	mute    atomic.Bool
}

func (e *echo) connect(context.Context) (net.Conn, error) {
	here, there := net.Pipe()
	go func() {
		head, payload := make([]byte, wire.HeaderSize), wire.Info{Health: wire.Good}.Marshal()
		for h, err := wire.ReadHeader(there, head); err == nil; h, err = wire.ReadHeader(there, head) {
			_, _ = io.CopyN(io.Discard, there, int64(h.Payload))
			if e.pings.Add(1); !e.mute.Load() {
				wire.Header{Verb: h.Verb, ID: h.ID, Base: e.session, Payload: uint32(len(payload))}.Put(head)
				_, _ = there.Write(append(head, payload...))
			}
			payload = nil
		}
	}()
	return here, nil
}

// The idle links to one server share their pings: together they send only as many as a single link
// would. Each link must still detect that the server has stopped responding.
func TestIdleLinks(t *testing.T) {
	const volumes, want = 20, 10
	synctest.Test(t, func(t *testing.T) {
		e := &echo{session: 7}
		remote := &mirror.Remote{Connect: e.connect}
		var links []mirror.Link
		for range volumes {
			l, _, err := remote.Link(t.Context(), greeting)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close(false)
			links = append(links, l)
		}
		time.Sleep(5500 * time.Millisecond)
		e.pings.Store(0)
		if time.Sleep(100 * time.Second); e.pings.Load() != want {
			t.Errorf("%d pings in 100 s, want %d", e.pings.Load(), want)
		}
		e.mute.Store(true)
		began := time.Now()
		for _, l := range links {
			<-l.Done()
		}
		if took := time.Since(began); took > 16*time.Second {
			t.Errorf("links took %s to fail", took)
		}
	})
}

// Sustained I/O opens additional connections in the same session. Data written on one connection is
// visible on the others, and all of them end when one fails or a new primary seals the replica.
func TestMultipleConnections(t *testing.T) {
	for name, end := range map[string]func(*replicaServer){
		"one connection is cut": func(s *replicaServer) { _ = s.connections()[1].Close() },
		"another primary seals": func(s *replicaServer) {
			next, _, err := s.link(greeting)
			if err != nil {
				s.t.Fatal(err)
			}
			next.Close(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newReplicaServer(t)
			l, _, err := s.link(greeting)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close(false)
			want, got := make([]byte, testSize), make([]byte, testSize)
			for len(s.connections()) < 3 { // the third opens when the second is saturated
				rand.Read(want)
				if err := errors.Join(stream(l, wire.Write, want), stream(l, wire.Read, got)); err != nil || !bytes.Equal(got, want) {
					t.Fatalf("read does not return the written data: %v", err)
				}
			}
			end(s)
			if err := stream(l, wire.Write, want); !errors.Is(err, wire.ErrSessionOver) {
				t.Fatalf("write after the session ended: got %v, want ErrSessionOver", err)
			}
			<-l.Done()
		})
	}
}

// An additional connection can join only the current session. It never starts a new session.
func TestLateConnectionCannotJoin(t *testing.T) {
	s := newReplicaServer(t)
	hello := func(session uint64) wire.Header {
		nc, head, payload := s.dial(), make([]byte, wire.HeaderSize), greeting.Marshal()
		defer nc.Close()
		wire.Header{Verb: wire.Hello, Base: session, Payload: uint32(len(payload))}.Put(head)
		_, _ = nc.Write(append(head, payload...))
		h, err := wire.ReadHeader(nc, head)
		if err != nil {
			t.Fatal(err)
		}
		return h
	}
	over, present := hello(0).Base, hello(0).Base
	if h := hello(over); h.Status == wire.OK {
		t.Error("joined a session that has ended")
	}
	if h := hello(present); h.Status != wire.OK || h.Base != present {
		t.Errorf("joining session %d: %+v", present, h)
	}
}

func (s *replicaServer) connections() []net.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.conns)
}

// stream reads or writes a whole volume with concurrent requests.
func stream(l mirror.Link, verb wire.Verb, data []byte) (err error) {
	const piece = 1 << 20
	answers := make(chan error, len(data)/piece)
	for off := 0; off < len(data); off += piece {
		m := wire.Message{Verb: verb, Off: int64(off), Len: piece, Data: data[off : off+piece]}
		l.Send(&mirror.Message{Message: m, Done: func(_ wire.Info, err error) { answers <- err }}, false)
	}
	for range cap(answers) {
		err = errors.Join(err, <-answers)
	}
	return err
}
