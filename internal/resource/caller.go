package resource

import (
	"context"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// Server returns the identity of the server that made or forwarded the call, or nil if no server
// did.
func (c Caller) Server() *Caller {
	if c.Kind == Server {
		return &c
	}
	return c.By
}

// Caller identifies the originator of a call.
type Caller struct {
	Kind CallerKind
	// ID is the server's ID, the client certificate's name, or the ID of the bearer's credential.
	ID string
	// Serial is the serial number of the caller's server or client certificate, in the format that
	// catalog records use.
	Serial string
	// Expires is the certificate's expiry time.
	Expires time.Time
	// Address is the caller's IP address. It is empty for the admin socket.
	Address string
	// ConfinedCert is set if the certificate is that of a server without the vote role.
	ConfinedCert bool `json:"-"`
	// Payer is the user to whose memory budget a voter attributes its call, or "". It confers no rights.
	Payer string `json:"-"`
	// By is the server that forwarded the call and vouches for the caller's identity. It is nil for
	// a direct call.
	By *Caller `json:"-"`
}

// CallerKind describes how a caller was authenticated.
type CallerKind uint8

// The kinds of callers.
const (
	// Anonymous is a caller that connected over TLS without a certificate of this cluster.
	Anonymous CallerKind = iota
	// Admin is a caller on the local Unix socket, which is protected by its file mode.
	Admin
	// Client is a caller with a client certificate of this cluster.
	Client
	// Monitor is a caller with a metrics-only client certificate.
	Monitor
	// Server is a caller with a server certificate of this cluster. That certificate is accepted
	// only as long as the server's catalog record allows it.
	Server
	// Bearer is a caller with a session or an API token.
	Bearer
)

type callerKey struct{}

// WithCaller returns a context that identifies the caller of an operation.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerFrom returns the caller that is stored in the context. If the context has no caller, the
// result has the kind Anonymous.
func CallerFrom(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// CallerName returns the name under which the caller appears in records.
func CallerName(st *catalog.State, serverID string, c Caller) string {
	if u := UserOf(st, c); u != nil {
		return "user " + u.GetMeta().GetName()
	}
	switch c.Kind {
	case Bearer:
		return "a removed user"
	case Client:
		return "client " + c.ID
	case Server:
		return "server " + ServerName(st, c.ID)
	default:
		return "server " + ServerName(st, serverID)
	}
}

// CallerName is like the function CallerName, for the caller of a context.
func (env *Env) CallerName(ctx context.Context) string {
	return CallerName(env.View.State(), env.EntryServer(ctx), CallerFrom(ctx))
}

// EntryServer returns the ID of the server that first received the call.
func (env *Env) EntryServer(ctx context.Context) string {
	if by := CallerFrom(ctx).By; by != nil {
		return by.ID
	}
	return env.ServerID
}
