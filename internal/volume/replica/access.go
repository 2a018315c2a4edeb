package replica

import (
	"context"
	"errors"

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
	// Budget limits the peer's requests. Nil means no limit.
	Budget *Budget
}

// Authorizer returns the access of a connection's peer, given its greeting. It is called once,
// before the replica is touched.
type Authorizer func(context.Context, wire.Greeting) (Access, error)
