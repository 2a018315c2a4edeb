package bus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// A route between two nats-servers carries the messages of every account. A confined server must
// not see all of those messages, so it has no route and no nats-server. Instead, it tunnels each
// container's connections to a voter. The voter looks up the container's account in its own catalog
// (docs/decisions/0069).

// ALPN identifies the tunnel on the data port. The client sends an instance ID and a newline; the
// NATS client protocol follows.
const ALPN = "argon-nats/1"

const (
	maxInstanceID = 64
	headerTimeout = 10 * time.Second
)

// AccountLookup returns an instance's NATS account if the instance is assigned to the server at the
// other end of a tunnel, and "" otherwise. The returned channel is closed when the result may have
// changed.
type AccountLookup func(ctx context.Context, instanceID string) (account string, changed <-chan struct{})

// forward tunnels a container's connection to a voter.
func (m *Mesh) forward(ctx context.Context, conn net.Conn, instanceID string) error {
	voter, err := m.DialVoter(ctx)
	if err != nil {
		return m.unavailable(ctx, fmt.Errorf("open a NATS tunnel to a voter: %w", err))
	}
	return splice(ctx, conn, voter, func() error {
		if _, err := io.WriteString(voter, instanceID+"\n"); err != nil {
			return err
		}
		_, err := io.Copy(voter, conn)
		return err
	})
}

// ServeTunnel serves one tunnel from a confined server and closes it. The tunnel ends when the
// instance is no longer assigned to that server, or has moved to another account.
func (m *Mesh) ServeTunnel(ctx context.Context, conn net.Conn, lookup AccountLookup) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	instanceID, err := readInstanceID(conn)
	if err != nil {
		return fmt.Errorf("read NATS tunnel header: %w", err)
	}
	account, changed := lookup(ctx, instanceID)
	if account == "" {
		return refuse(conn, fmt.Errorf("instance %q is not assigned to this server, so its NATS connection is refused", instanceID))
	}
	watching.Go(func() {
		defer cancel()
		for current := account; current == account; current, changed = lookup(ctx, instanceID) {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	})
	u, release, err := m.usage.admit(instanceID)
	if err != nil {
		return refuse(conn, err)
	}
	defer release()
	return m.connect(ctx, conn, account, u)
}

// readInstanceID reads the header of a tunnel, and nothing after it.
func readInstanceID(conn net.Conn) (string, error) {
	if err := conn.SetReadDeadline(time.Now().Add(headerTimeout)); err != nil {
		return "", err
	}
	var id []byte
	for b := make([]byte, 1); len(id) <= maxInstanceID; id = append(id, b[0]) {
		if _, err := io.ReadFull(conn, b); err != nil {
			return "", err
		}
		if b[0] == '\n' {
			return string(id), conn.SetReadDeadline(time.Time{})
		}
	}
	return "", errors.New("instance ID is too long")
}

// refuse reports err to a NATS client and returns it.
func refuse(conn net.Conn, err error) error {
	_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
	_, _ = fmt.Fprintf(conn, "-ERR '%v'\r\n", err) // the connection is closed either way
	return err
}
