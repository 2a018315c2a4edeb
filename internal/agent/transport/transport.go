// Package transport brings a guest's state to the server that it migrates to.
//
// What lives here: the connection between the hypervisors of two servers, and the
// protocol that opens it. What must not: the decision who migrates and whether a
// guest here waits for a state (internal/agent), and what the hypervisors say to each
// other.
//
// The protocol is [ALPN] on the data port, over mutual TLS. The server that sends says
// for which guest the state is: the length of its id in one byte, and the id. The other
// one answers with one byte. From then on both directions carry the hypervisors' bytes.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network"
)

// ALPN names a connection that carries a guest's state.
const ALPN = "argon-state/1"

const (
	stateReady   byte = 1
	stateRefused byte = 2
	// maxGuestID bounds the id, in bytes.
	maxGuestID = 64
	// handshakeTimeout bounds how long it may take until both sides know which guest
	// it is about.
	handshakeTimeout = 5 * time.Second
)

// Options are what a transport works with. All are required.
type Options struct {
	// Dial opens a connection to another server's data port with [ALPN].
	Dial func(ctx context.Context, serverID string) (net.Conn, error)
	// Awaits returns why no guest here waits for a state from that server; nil: this
	// one does.
	Awaits func(ctx context.Context, fromServerID, guestID string) error
	// Dir is a guest's own directory.
	Dir func(guestID string) string
	Log *slog.Logger
}

// Transport leads guests' states to other servers, and to the guests here that wait
// for one. Safe for concurrent use.
type Transport struct {
	Options

	// ctx ends with Close; wg has what carries.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// New makes the one of a server. It needs a Close.
func New(o Options) *Transport {
	t := &Transport{Options: o}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// Open connects to the guest that waits on another server. The hypervisor gets one end
// of a pair of sockets; the other one's bytes go through TLS. It breaks at the end of
// ctx.
func (t *Transport) Open(ctx context.Context, serverID, guestID string) (net.Conn, error) {
	there, err := t.Dial(ctx, serverID)
	if err != nil {
		return nil, err
	}
	if err := askForState(ctx, there, guestID); err != nil {
		return nil, errors.Join(err, there.Close())
	}
	ours, theirs, err := connectedSockets()
	if err != nil {
		return nil, errors.Join(err, there.Close())
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(t.ctx, cancel)
	t.wg.Go(func() {
		defer cancel()
		defer stop()
		network.Splice(ctx, ours, there)
	})
	return theirs, nil
}

// Close ends all that is sent from here, and waits for it. Nobody may open any more.
func (t *Transport) Close() {
	t.cancel()
	t.wg.Wait()
}

// connectedSockets are two ends of one connection.
func connectedSockets() (a, b net.Conn, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("making a pair of sockets: %w", err)
	}
	ends := [2]net.Conn{}
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "state")
		conn, cerr := net.FileConn(f)
		err = errors.Join(err, cerr, f.Close())
		ends[i] = conn
	}
	if err != nil {
		return nil, nil, fmt.Errorf("making a pair of sockets: %w", err)
	}
	return ends[0], ends[1], nil
}

// askForState says for which guest the state is.
func askForState(ctx context.Context, conn net.Conn, guestID string) error {
	if guestID == "" || len(guestID) > maxGuestID {
		return fmt.Errorf("guest id %q is too long", guestID)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	if _, err := conn.Write(append([]byte{byte(len(guestID))}, guestID...)); err != nil {
		return fmt.Errorf("asking for the guest that waits: %w", err)
	}
	var answer [1]byte
	if _, err := io.ReadFull(conn, answer[:]); err != nil {
		return fmt.Errorf("asking for the guest that waits: %w", err)
	}
	if answer[0] != stateReady {
		return errors.New("the other server has no guest that waits for this machine's state")
	}
	if !stop() {
		return ctx.Err()
	}
	return conn.SetDeadline(time.Time{})
}

// Serve leads a state that another server sends to the guest here that waits for
// it, until all has come or ctx ends.
func (t *Transport) Serve(ctx context.Context, conn *tls.Conn, serverID string) {
	guest, err := t.accept(ctx, conn, serverID)
	if err != nil {
		t.Log.Warn("a guest's state was refused", "server", serverID, "err", err)
		_ = conn.Close()
		return
	}
	network.Splice(ctx, conn, guest)
}

func (t *Transport) accept(ctx context.Context, conn net.Conn, serverID string) (net.Conn, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, err
	}
	guestID, err := readGuestID(conn)
	if err != nil {
		return nil, err
	}
	refuse := func(err error) (net.Conn, error) {
		_, werr := conn.Write([]byte{stateRefused})
		return nil, errors.Join(err, werr)
	}
	if err := t.awaits(ctx, serverID, guestID); err != nil {
		return refuse(err)
	}
	guest, err := nofollow.Dial(ctx, hypervisor.IncomingSocket(t.Dir(guestID)))
	if err != nil {
		return refuse(err)
	}
	if _, err := conn.Write([]byte{stateReady}); err != nil {
		return nil, errors.Join(err, guest.Close())
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return nil, errors.Join(err, guest.Close())
	}
	return guest, nil
}

// awaits leaves the time to answer.
func (t *Transport) awaits(ctx context.Context, serverID, guestID string) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout/2)
	defer cancel()
	return t.Awaits(ctx, serverID, guestID)
}

func readGuestID(r io.Reader) (string, error) {
	var buf [1 + maxGuestID]byte
	if _, err := io.ReadFull(r, buf[:1]); err != nil {
		return "", fmt.Errorf("reading which guest it is for: %w", err)
	}
	n := int(buf[0])
	if n == 0 || n > maxGuestID {
		return "", fmt.Errorf("reading which guest it is for: an id of %d bytes", n)
	}
	if _, err := io.ReadFull(r, buf[1:1+n]); err != nil {
		return "", fmt.Errorf("reading which guest it is for: %w", err)
	}
	return string(buf[1 : 1+n]), nil
}
