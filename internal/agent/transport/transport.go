// Package transport carries a guest's state to the destination of a live migration, or to its standby.
//
// It provides the connections between the hypervisors of two servers and the handshake that opens
// them. The agent decides which guests migrate and whether a local guest expects a migration. The
// stream itself is opaque to this package.
//
// The protocol is [ALPN] on the data port, over mutual TLS. The source sends the guest ID, preceded
// by its length in one byte. The destination replies with one status byte. After that, both
// directions carry the hypervisors' data.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/host/splice"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// ALPN is the protocol name of a migration connection.
const ALPN = "argon-state/1"

const (
	stateReady   byte = 1
	stateRefused byte = 2
	// maxGuestID is the maximum length of a guest ID in bytes.
	maxGuestID = 64
	// handshakeTimeout bounds the handshake that identifies the guest.
	handshakeTimeout = 5 * time.Second
)

// Transport sends guest state to other servers and delivers incoming state to the local guests that
// expect it. All fields are required. It is safe for concurrent use.
type Transport struct {
	// Dial opens a connection to another server's data port with [ALPN].
	Dial func(ctx context.Context, serverID string) (net.Conn, error)
	// Awaits returns nil if the given guest on this server expects a migration from fromServerID,
	// and otherwise an error that explains why not.
	Awaits func(ctx context.Context, fromServerID, guestID string) error
	// Standby creates the standby with the given ID, if this server expects its stream from fromServerID.
	Standby func(ctx context.Context, fromServerID, id string) (Receiver, error)
	// Dir returns a guest's private directory.
	Dir func(guestID string) string
	Log *slog.Logger
}

// Open connects to the destination guest on another server. The connection is reset when ctx is done.
func (t *Transport) Open(ctx context.Context, serverID, guestID string) (net.Conn, error) {
	remote, err := t.Dial(ctx, serverID)
	if err != nil {
		return nil, err
	}
	if err := sendHandshake(ctx, remote, guestID); err != nil {
		return nil, errors.Join(err, remote.Close())
	}
	context.AfterFunc(ctx, func() { splice.Reset(remote) })
	return remote, nil
}

// sendHandshake identifies the destination guest and waits for the reply.
func sendHandshake(ctx context.Context, conn net.Conn, guestID string) error {
	if guestID == "" || len(guestID) > maxGuestID {
		return fmt.Errorf("invalid guest ID %q: empty or too long", guestID)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	if _, err := conn.Write(append([]byte{byte(len(guestID))}, guestID...)); err != nil {
		return fmt.Errorf("send migration handshake: %w", err)
	}
	var answer [1]byte
	if _, err := io.ReadFull(conn, answer[:]); err != nil {
		return fmt.Errorf("read migration handshake reply: %w", err)
	}
	if answer[0] != stateReady {
		return errors.New("the destination server is not waiting for this guest")
	}
	if !stop() {
		return ctx.Err()
	}
	return conn.SetDeadline(time.Time{})
}

// Serve passes an incoming stream to the local guest or standby that expects it, until the transfer ends or ctx is done.
func (t *Transport) Serve(ctx context.Context, conn *tls.Conn, serverID string) {
	receive, err := t.accept(ctx, conn, serverID)
	if err != nil {
		t.Log.Warn("rejected incoming guest state", "server", serverID, "err", err)
		_ = conn.Close()
		return
	}
	if err := receive(ctx, conn); err != nil {
		t.Log.Info("a stream of guest state has ended", "server", serverID, "err", err)
	}
}

// Receiver reads a stream, and closes the connection.
type Receiver = func(context.Context, net.Conn) error

func (t *Transport) accept(ctx context.Context, conn net.Conn, serverID string) (Receiver, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, err
	}
	guestID, err := readGuestID(conn)
	if err != nil {
		return nil, err
	}
	receive, err := t.receiver(ctx, serverID, guestID)
	if err != nil {
		_, werr := conn.Write([]byte{stateRefused})
		return nil, errors.Join(err, werr)
	}
	// After a failure, the receiver finds the connection broken.
	if _, err := conn.Write([]byte{stateReady}); err != nil || conn.SetDeadline(time.Time{}) != nil {
		splice.Reset(conn)
	}
	return receive, nil
}

// receiver finds the destination of a stream, with a timeout that leaves time to reply to the handshake.
func (t *Transport) receiver(ctx context.Context, serverID, guestID string) (Receiver, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout/2)
	defer cancel()
	if id, ok := strings.CutPrefix(guestID, hypervisor.StandbyPrefix); ok {
		return t.Standby(ctx, serverID, id)
	}
	if err := t.Awaits(ctx, serverID, guestID); err != nil {
		return nil, err
	}
	guest, err := nofollow.Dial(ctx, hypervisor.IncomingSocket(t.Dir(guestID)))
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, conn net.Conn) error {
		splice.Join(ctx, conn, guest)
		return nil
	}, nil
}

func readGuestID(r io.Reader) (string, error) {
	var buf [1 + maxGuestID]byte
	if _, err := io.ReadFull(r, buf[:1]); err != nil {
		return "", fmt.Errorf("read guest ID: %w", err)
	}
	n := int(buf[0])
	if n == 0 || n > maxGuestID {
		return "", fmt.Errorf("read guest ID: invalid length %d", n)
	}
	if _, err := io.ReadFull(r, buf[1:1+n]); err != nil {
		return "", fmt.Errorf("read guest ID: %w", err)
	}
	return string(buf[1 : 1+n]), nil
}
