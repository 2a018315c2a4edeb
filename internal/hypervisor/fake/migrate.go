package fake

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Census detects two guests running at the same time, across all servers. The zero value is ready
// to use, and a nil Census records nothing. It is safe for concurrent use.
type Census struct {
	mu         sync.Mutex
	running    []*Guest
	violations []string
}

func (c *Census) note(g *Guest, runs bool) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = slices.DeleteFunc(c.running, func(other *Guest) bool { return other == g })
	if !runs {
		return
	}
	for _, other := range c.running {
		c.violations = append(c.violations, g.id+" started running while "+other.id+" was running")
	}
	c.running = append(c.running, g)
}

// Violations describes each occasion on which two guests ran at the same time.
func (c *Census) Violations() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.violations)
}

// Receive implements hypervisor.Receiver.
func (h *Hypervisor) Receive(_ context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	return h.start(spec, hypervisor.Receiving)
}

// MigrationConn is a fake migration connection. It transfers a guest's state to the destination
// guest in its To field.
type MigrationConn struct {
	net.Conn // always nil; no data is transferred
	To       *Guest
	// At is an optional hook that is called at each step of a transfer. The steps are "send",
	// "finish" and "finished". If the hook returns an error, the transfer is aborted. An error at
	// the "finished" step simulates a failure after the destination has received all state.
	At func(ctx context.Context, step string) error
}

// Close closes the connection. A destination that is still receiving exits.
func (l *MigrationConn) Close() error {
	l.To.mu.Lock()
	waits := l.To.status.State == hypervisor.Receiving
	l.To.mu.Unlock()
	if waits {
		l.To.Exit()
	}
	return nil
}

func (l *MigrationConn) at(ctx context.Context, step string) error {
	if l.At != nil {
		if err := l.At(ctx, step); err != nil {
			return err
		}
	}
	if chans.IsClosed(l.To.done) {
		return errors.New("destination guest exited")
	}
	return ctx.Err()
}

// Send implements hypervisor.Migrator. It uses the first connection, which must be a *MigrationConn.
func (g *Guest) Send(ctx context.Context, conns []net.Conn, progress func(hypervisor.Transfer)) error {
	line, ok := conns[0].(*MigrationConn)
	if !ok {
		return errors.New("connection is not a fake migration connection")
	}
	g.mu.Lock()
	g.line = line
	g.mu.Unlock()
	progress(hypervisor.Transfer{TotalBytes: 100, RemainingBytes: 50, SentBytes: 50})
	if err := line.at(ctx, "send"); err != nil {
		return errors.Join(err, g.StopSending(ctx))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.status.State != hypervisor.Running {
		return errors.New("guest is not running")
	}
	g.set(hypervisor.Status{State: hypervisor.Switchover})
	return nil
}

// Finish implements hypervisor.Migrator. If the transfer fails, the source guest resumes
// automatically, as a real guest would.
func (g *Guest) Finish(ctx context.Context) (hypervisor.Transfer, error) {
	g.mu.Lock()
	line := g.line
	g.mu.Unlock()
	if line == nil {
		return hypervisor.Transfer{}, errors.New("no migration in progress")
	}
	if err := line.at(ctx, "finish"); err != nil {
		g.Set(hypervisor.Status{State: hypervisor.Running})
		return hypervisor.Transfer{}, err
	}
	line.To.Set(paused)
	if err := line.at(ctx, "finished"); err != nil {
		g.Set(hypervisor.Status{State: hypervisor.Running})
		return hypervisor.Transfer{}, err
	}
	g.Set(hypervisor.Status{State: hypervisor.Migrated})
	return hypervisor.Transfer{TotalBytes: 100, SentBytes: 100}, nil
}

// StopSending implements hypervisor.Migrator.
func (g *Guest) StopSending(context.Context) error {
	g.mu.Lock()
	line := g.line
	g.line = nil
	if g.status.State == hypervisor.Switchover {
		g.set(hypervisor.Status{State: hypervisor.Running})
	}
	g.mu.Unlock()
	if line != nil {
		return line.Close()
	}
	return nil
}
