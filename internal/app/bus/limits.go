package bus

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"
)

// A container's memory limit does not cover its broker. These limits keep one container from using up the memory of the
// broker, which the apps of a project share (docs/decisions/0069).
const (
	// MaxConnections is the number of NATS connections that one container may have open.
	MaxConnections = 16
	// MaxSubscriptions is the number of subscriptions on all connections of one container.
	MaxSubscriptions = 4096
	// maxSubjectTokens limits the number of tokens in a subscription's subject, because the
	// nats-server allocates a tree node for each token.
	maxSubjectTokens = 32
	// maxPendingBytes is the amount of unread data that a connection may accumulate before it is
	// closed as a slow consumer.
	maxPendingBytes = 8 << 20
	// recountBytes is the number of bytes that a container may send before its subscriptions are
	// counted again.
	recountBytes = 32 << 10
)

var (
	errTooManyConnections   = errors.New("maximum connections exceeded") // the text that NATS clients know
	errTooManySubscriptions = fmt.Errorf("more than %d subscriptions in one container", MaxSubscriptions)
)

// usage tracks the NATS resources that one container holds.
type usage struct {
	// connections is guarded by usageTable.mu.
	connections int
	// clients holds the client IDs that the nats-server has assigned to the container's
	// connections.
	clients sync.Map
	// uncounted is the number of bytes received since subscriptions were last counted.
	uncounted atomic.Int64
}

// usageTable tracks the usage of each container that has a connection. The zero value is ready to
// use.
type usageTable struct {
	mu         sync.Mutex
	byInstance map[string]*usage
}

// admit counts a new connection of a container. The caller calls release when it is closed.
func (t *usageTable) admit(instanceID string) (u *usage, release func(), err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if u = t.byInstance[instanceID]; u == nil {
		if t.byInstance == nil {
			t.byInstance = map[string]*usage{}
		}
		u = &usage{}
		t.byInstance[instanceID] = u
	}
	if u.connections >= MaxConnections {
		return nil, nil, errTooManyConnections
	}
	u.connections++
	return u, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if u.connections--; u.connections == 0 {
			delete(t.byInstance, instanceID)
		}
	}, nil
}

// subscriptions counts the subscriptions on all connections of the container.
func (u *usage) subscriptions(s *server.Server) (n int, err error) {
	for id := range u.clients.Range {
		found, err := s.Connz(&server.ConnzOptions{CID: id.(uint64)})
		if err != nil {
			return 0, fmt.Errorf("count subscriptions: %w", err)
		}
		for _, c := range found.Conns {
			n += int(c.NumSubs)
		}
	}
	return n, nil
}

// meteredConn is a container's NATS connection. Reads fail once the container has too many
// subscriptions.
//
// The nats-server's own subscription limit is unsuitable for two reasons. It applies per connection
// and not per container. It would also restrict the leaf node connection of a bus, which subscribes
// on behalf of a whole account.
type meteredConn struct {
	io.ReadWriteCloser
	usage *usage
	nats  *server.Server
}

func (c meteredConn) Read(p []byte) (int, error) {
	n, err := c.ReadWriteCloser.Read(p)
	if err != nil || c.usage.uncounted.Add(int64(n)) < recountBytes {
		return n, err
	}
	count, err := c.usage.subscriptions(c.nats)
	if err != nil {
		return 0, err
	}
	if count > MaxSubscriptions {
		// Leave the byte counter, u.uncounted, as it is, so that the next read counts the
		// subscriptions again.
		return 0, errTooManySubscriptions
	}
	c.usage.uncounted.Store(0)
	return n, nil
}
