package replica

import (
	"context"
	"errors"

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// ErrDenied means that the peer is not authorized to access the replica.
var ErrDenied = errors.New("access to the replica denied")

// Access holds the permissions and limits of a connection's peer.
type Access struct {
	// ServerID identifies the peer.
	ServerID string
	// Epoch is the highest epoch in which the peer may seal the replica.
	Epoch uint64
	// ReadWrite allows all requests. Without it, the connection ends after the reply to Hello.
	ReadWrite bool
	// Check returns an error if a request is not allowed. It may block, and need not be called for reads and writes.
	// If Check is nil, every request is allowed.
	Check func(wire.Header) error
	// Memory limits the total size in bytes of the buffers for the peer's unanswered requests. All
	// connections of a peer share this semaphore, whose capacity is at least volume.MaxRequest. Nil
	// means no limit.
	Memory *semaphore.Weighted
	// Turns paces the peer's requests. All connections of a peer share it. It must be nil if Memory is.
	Turns *pace.Turns
}

// Authorizer returns the access of a connection's peer, given its greeting. It is called once,
// before the replica is touched.
type Authorizer func(context.Context, wire.Greeting) (Access, error)
