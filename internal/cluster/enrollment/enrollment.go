// Package enrollment handles the requests that make a running server part of a cluster or change
// its addresses: Init, Join, Readdress and SetDataAddress. It chooses the server's address, and
// opens the ports before the address is announced. It also signals when the server's components may
// start or must restart.
//
// Package cluster creates and joins clusters. Package daemon serves the ports and runs the
// components.
package enrollment

import (
	"context"
	"log/slog"
	"net"
	"sync"

	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// Options configures an Enrollment.
type Options struct {
	Member *cluster.Member
	// Address is the server's address. It is empty if Init or Join is to choose the address.
	Address string
	// ExplicitAddress is the address that the server was started with, or empty if none was given.
	ExplicitAddress string
	// Listen opens the server's ports at an address.
	Listen func(ctx context.Context, address string) (*Listeners, error)
	// Ready is closed once the components that need cluster membership are available. Stopped is
	// closed once they have stopped or failed to start.
	Ready, Stopped <-chan struct{}
	// Restart stops this daemon so that the supervisor starts a new one.
	Restart func()
	Log     *slog.Logger
}

// Listeners are a server's network listeners.
type Listeners struct{ API, Data net.Listener }

// Close closes both listeners.
func (l *Listeners) Close() {
	_ = l.API.Close()
	_ = l.Data.Close()
}

// Enrollment holds a server's address and listeners, and tracks whether the server belongs to a
// cluster. Open must return before the server accepts requests.
type Enrollment struct {
	opts Options
	// listening is a channel that is closed once the server's ports are open. The "configured"
	// channel is closed once the server belongs to a cluster.
	listening, configured chan struct{}
	// address and listeners do not change after the "listening" channel is closed.
	address   string
	listeners *Listeners
	// configuring serializes Init and Join.
	configuring sync.Mutex
}

// New returns the Enrollment of a server, which may already belong to a cluster.
func New(o Options) *Enrollment {
	e := &Enrollment{opts: o, address: o.Address, listening: make(chan struct{}), configured: make(chan struct{})}
	e.markConfigured()
	return e
}

// Open opens the ports if the address is known. Otherwise Init or Join opens them.
func (e *Enrollment) Open(ctx context.Context) error {
	if e.address == "" {
		return nil
	}
	ports, err := e.opts.Listen(ctx, e.address)
	if err != nil {
		return err
	}
	e.setListeners(ports)
	return nil
}

// Close closes the ports if they are open.
func (e *Enrollment) Close() {
	if chans.IsClosed(e.listening) {
		e.listeners.Close()
	}
}

// setListeners stores the listeners and signals that the daemon can serve them. It must be called
// only once.
func (e *Enrollment) setListeners(l *Listeners) {
	e.listeners = l
	close(e.listening)
}

// Listening returns a channel that is closed once the ports are open.
func (e *Enrollment) Listening() <-chan struct{} { return e.listening }

// Listeners returns the server's open listeners. It may be called only after the channel returned
// by Listening is closed.
func (e *Enrollment) Listeners() *Listeners { return e.listeners }

// Address returns the server's address. It may be called only after the channel returned by
// Listening is closed.
func (e *Enrollment) Address() string { return e.address }

// Configured returns a channel that is closed once the server belongs to a cluster.
func (e *Enrollment) Configured() <-chan struct{} { return e.configured }
