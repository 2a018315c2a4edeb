package ops

import (
	"context"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// Server returns the server that makes or forwards the call, or nil.
func (c Caller) Server() *Caller {
	if c.Kind == Server {
		return &c
	}
	return c.By
}

// Caller is who makes a call.
type Caller struct {
	Kind CallerKind
	// ID is a server's id, or a client certificate's name.
	ID string
	// Serial of a server's or client's certificate, as in its record.
	Serial string
	// Expires is when the certificate does.
	Expires time.Time
	// ConfinedCert is set if the certificate is that of a server without the vote role.
	ConfinedCert bool `json:"-"`
	// By is the server that hands the call on, and vouches for who made it; nil: it
	// came from them.
	By *Caller `json:"-"`
}

// CallerKind says by what right somebody calls.
type CallerKind uint8

// The kinds of callers.
const (
	// Nobody came over TLS without a certificate of this cluster.
	Nobody CallerKind = iota
	// Admin came over the local unix socket, whose mode keeps others out.
	Admin
	// Client has a client certificate of this cluster.
	Client
	// Monitor has a client certificate that is good for metrics only.
	Monitor
	// Server has a server certificate of this cluster; the record decides
	// whether it still counts.
	Server
)

type callerKey struct{}

// WithCaller returns a context that identifies the caller of an operation.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerFrom returns the caller of an operation. Its kind is Nobody if the context has none.
func CallerFrom(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// CallerName is who calls, for records.
func CallerName(st *catalog.State, serverID string, c Caller) string {
	switch c.Kind {
	case Client:
		return "client " + c.ID
	case Server:
		return "server " + ServerName(st, c.ID)
	default:
		return "server " + ServerName(st, serverID)
	}
}

// EntryServer is the server that a caller has asked.
func (p *Parts) EntryServer(ctx context.Context) string {
	if by := CallerFrom(ctx).By; by != nil {
		return by.ID
	}
	return p.ServerID
}
