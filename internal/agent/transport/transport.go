// Package transport carries a guest's state to the destination of a live migration.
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
		return errors.New("the destination server has no guest waiting for this migration")
	}
	if !stop() {
		return ctx.Err()
	}
	return conn.SetDeadline(time.Time{})
}

// Serve relays an incoming migration to the local guest that expects it, until the transfer ends or
// ctx is done.
func (t *Transport) Serve(ctx context.Context, conn *tls.Conn, serverID string) {
	guest, err := t.accept(ctx, conn, serverID)
	if err != nil {
		t.Log.Warn("rejected incoming migration", "server", serverID, "err", err)
		_ = conn.Close()
		return
	}
	splice.Join(ctx, conn, guest)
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

// awaits calls t.Awaits with a timeout that leaves time to reply to the handshake.
func (t *Transport) awaits(ctx context.Context, serverID, guestID string) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout/2)
	defer cancel()
	return t.Awaits(ctx, serverID, guestID)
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
