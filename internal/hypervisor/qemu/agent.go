package qemu

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qga"
)

// This file implements guest agent requests. Responses are bounded, so a misbehaving agent can
// affect only its own guest.

const (
	// agentTimeout bounds one session with a guest agent.
	agentTimeout = 5 * time.Second
	// freezeTimeout bounds freezing or thawing the guest's file systems.
	freezeTimeout = 10 * time.Second
	// shutdownTimeout is how long to wait for an error response to a shutdown request. The guest
	// agent sends no response on success.
	shutdownTimeout = time.Second

	maxAddresses    = 16
	maxInfoFieldLen = 100
)

// guestAgent is the channel to the QEMU guest agent of one guest.
type guestAgent struct {
	// freezeWanted is set from Freeze until Thaw, even if the thaw fails.
	freezeWanted atomic.Bool
	monitor      *monitor
	// busy is a context-aware mutex that is held for the duration of a session.
	busy chan struct{}
}

// session connects to the guest agent and calls fn. Sessions are serialized per guest.
func (a *guestAgent) session(ctx context.Context, limit time.Duration, fn func(context.Context, *qga.Client) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	select {
	case a.busy <- struct{}{}:
		defer func() { <-a.busy }()
	case <-ctx.Done():
		return fmt.Errorf("guest %s: guest agent is busy: %w", a.monitor.id, ctx.Err())
	}
	if err := a.checkChannel(ctx); err != nil {
		return err
	}
	conn, err := dial(ctx, agentSocket(a.monitor.dir), a.monitor.pid)
	if err != nil {
		return fmt.Errorf("guest %s: %w", a.monitor.id, errors.Join(hypervisor.ErrNoAgent, err))
	}
	client, err := qga.New(ctx, conn)
	if err != nil {
		return fmt.Errorf("guest %s: %w", a.monitor.id, errors.Join(hypervisor.ErrNoAgent, err))
	}
	defer client.Close()
	if err := fn(ctx, client); err != nil {
		return fmt.Errorf("guest %s: guest agent: %w", a.monitor.id, err)
	}
	return nil
}

// checkChannel returns ErrNoAgent unless QEMU reports that the guest has the agent channel open.
// Without this check, a command sent to a closed channel would be queued, and executed whenever a
// guest agent starts later.
func (a *guestAgent) checkChannel(ctx context.Context) error {
	var channels []struct {
		Label string `json:"label"`
		Open  bool   `json:"frontend-open"`
	}
	if err := a.monitor.execute(ctx, "query-chardev", &channels); err != nil {
		return err
	}
	for _, c := range channels {
		if c.Label == agentID && c.Open {
			return nil
		}
	}
	return fmt.Errorf("guest %s: %w", a.monitor.id, hypervisor.ErrNoAgent)
}

// Info implements hypervisor.GuestAgent. It is called periodically, so it also thaws a guest that has
// missed its Thaw, for example because the guest was paused or migrated during the freeze.
func (g *guest) Info(ctx context.Context) (hypervisor.Info, error) {
	var info hypervisor.Info
	err := g.agent.session(ctx, agentTimeout, func(ctx context.Context, c *qga.Client) error {
		var name struct {
			Name string `json:"host-name"`
		}
		var system struct {
			Pretty  string `json:"pretty-name"`
			Name    string `json:"name"`
			Version string `json:"version"`
		}
		var interfaces []agentInterface
		var refused error
		answered := 0
		for _, q := range []struct {
			command string
			answer  any
		}{{"guest-get-host-name", &name}, {"guest-get-osinfo", &system}, {"guest-network-get-interfaces", &interfaces}} {
			err := c.Execute(ctx, q.command, nil, q.answer)
			var refusal *qga.Error
			switch {
			case errors.As(err, &refusal): // the command may be disabled in the agent
				refused = err
			case err != nil:
				return err
			default:
				answered++
			}
		}
		if answered == 0 && !g.agent.freezeWanted.Load() {
			_ = c.Execute(ctx, "guest-fsfreeze-thaw", nil, nil) // The next call tries again.
		}
		if answered == 0 {
			return refused // no command succeeded: the guest's file systems are frozen, or all commands are disabled
		}
		if system.Pretty == "" {
			system.Pretty = strings.TrimSpace(system.Name + " " + system.Version)
		}
		info = hypervisor.Info{Hostname: sanitize(name.Name), OS: sanitize(system.Pretty), Addresses: addresses(interfaces)}
		return nil
	})
	return info, err
}

// agentInterface is an element of the guest-network-get-interfaces response.
type agentInterface struct {
	Addresses []struct {
		Address string `json:"ip-address"`
	} `json:"ip-addresses"`
}

// addresses returns the externally usable IP addresses, excluding loopback and link-local ones.
func addresses(interfaces []agentInterface) []string {
	var list []string
	for _, i := range interfaces {
		for _, a := range i.Addresses {
			ip, err := netip.ParseAddr(a.Address)
			if err != nil || ip.IsLoopback() || ip.IsLinkLocalUnicast() || ip.IsUnspecified() || len(list) == maxAddresses {
				continue
			}
			list = append(list, ip.WithZone("").String())
		}
	}
	return list
}

// sanitize makes a short guest-supplied string safe to display.
func sanitize(s string) string { return printable(s, maxInfoFieldLen) }

// printable strips everything but printable ASCII from s, including terminal control characters,
// and truncates it to limit bytes.
func printable(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return -1
		}
		return r
	}, s[:min(len(s), 4*limit)])
	return strings.TrimSpace(s[:min(len(s), limit)])
}

// Freeze implements hypervisor.Freezer.
func (g *guest) Freeze(ctx context.Context) error {
	return g.agent.session(ctx, freezeTimeout, func(ctx context.Context, c *qga.Client) error {
		g.agent.freezeWanted.Store(true)
		return c.Execute(ctx, "guest-fsfreeze-freeze", nil, nil)
	})
}

// Thaw implements hypervisor.Freezer.
func (g *guest) Thaw(ctx context.Context) error {
	g.agent.freezeWanted.Store(false)
	return g.agent.session(ctx, freezeTimeout, func(ctx context.Context, c *qga.Client) error {
		return c.Execute(ctx, "guest-fsfreeze-thaw", nil, nil)
	})
}

// clockSlack is the maximum difference from the host's time at which a guest's clock counts as
// successfully set.
const clockSlack = 2 * time.Second

// SetClock implements hypervisor.GuestAgent. The guest agent sets the system clock and then the
// hardware clock. If the guest has no program to set the hardware clock, the agent reports an error
// even though it did set the system clock. After such an error, SetClock therefore reads the
// guest's time to check whether the system clock is correct. Timer ticks that the guest missed are
// not reinjected.
func (g *guest) SetClock(ctx context.Context) error {
	b, err := g.monitor.board(ctx)
	if err == nil && b.Architecture == record.X86 { // Only a PC reinjects ticks.
		err = g.monitor.execute(ctx, "rtc-reset-reinjection", nil)
	}
	if err != nil {
		return err
	}
	return g.agent.session(ctx, agentTimeout, func(ctx context.Context, c *qga.Client) error {
		refusal := new(qga.Error)
		err := c.Execute(ctx, "guest-set-time", map[string]int64{"time": time.Now().UnixNano()}, nil)
		if !errors.As(err, &refusal) {
			return err
		}
		var now int64
		if c.Execute(ctx, "guest-get-time", nil, &now) == nil && time.Since(time.Unix(0, now)).Abs() <= clockSlack {
			return nil
		}
		return err
	})
}

// PowerDown implements hypervisor.Guest.
func (g *guest) PowerDown(ctx context.Context) error {
	err := g.agent.session(ctx, agentTimeout, func(ctx context.Context, c *qga.Client) error {
		short, cancel := context.WithTimeout(ctx, shutdownTimeout)
		defer cancel()
		err := c.Execute(short, "guest-shutdown", map[string]string{"mode": "powerdown"}, nil)
		if short.Err() != nil && ctx.Err() == nil {
			return nil // no response means success
		}
		return err
	})
	if err == nil || chans.IsClosed(g.done) { // The guest may have shut down before its agent could respond.
		return nil
	}
	return g.PressPower(ctx)
}

// PressPower implements hypervisor.Guest.
func (g *guest) PressPower(ctx context.Context) error {
	return g.monitor.execute(ctx, "system_powerdown", nil)
}
