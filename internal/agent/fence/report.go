package fence

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file reports lapses of the lease in events and metrics.

// The reasons why a lease was not renewed in time.
const (
	causeNoQuorum = "no quorum of voters answered"
	causeStalled  = "the daemon was stalled"
	causeNoDaemon = "the daemon was stopped or still starting"
)

// causeOf explains a lapse at deadline. lateAt is when the daemon noticed that the renewal was late,
// or 0 if it did not.
func causeOf(lateAt, deadline time.Duration) string {
	if lateAt == 0 || lateAt >= deadline {
		return causeStalled
	}
	return causeNoQuorum
}

// outage describes one lapse of the lease.
type outage struct {
	began time.Duration
	cause string
	// resumed includes the guests that kept running on a permit.
	resumed, killed []guest
}

// Stats counts the lapses of the lease since the daemon started.
type Stats struct {
	// Lapses is the number of lapses that have ended, and Lapsed is their total length.
	Lapses int
	Lapsed time.Duration
	// Resumed, KeptRunning and Killed count the guests by their outcome in those lapses.
	Resumed, KeptRunning, Killed int
	// Frozen is the number of guests that are frozen now.
	Frozen int
}

// Stats returns the current statistics. Frozen is 0 if the supervisor does not respond.
func (c *Coordinator) Stats(ctx context.Context) Stats {
	frozen := c.frozen(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	stats := c.stats
	stats.Frozen = len(frozen)
	return stats
}

// DescribeFrozen returns a sentence that names the guests that are frozen now. It returns "" if there
// are none, or if the supervisor does not respond.
func (c *Coordinator) DescribeFrozen(ctx context.Context) string {
	frozen := c.frozen(ctx)
	if len(frozen) == 0 {
		return ""
	}
	return "this server has frozen these workloads until it has a lease again: " + names(frozen)
}

func (c *Coordinator) frozen(ctx context.Context) []guest {
	guests, _ := c.guests(ctx) // The callers document that an error yields no guests.
	return slices.DeleteFunc(guests, func(g guest) bool { return !g.Frozen })
}

// report counts an outage that has just ended, and records an event if it affected any guest.
func (c *Coordinator) report(o *outage) {
	length := c.Now() - o.began
	thawed, kept := o.split()
	c.mu.Lock()
	c.stats.Lapses++
	c.stats.Lapsed += length
	c.stats.Resumed += len(thawed)
	c.stats.KeptRunning += len(kept)
	c.stats.Killed += len(o.killed)
	c.mu.Unlock()

	reason, message := o.describe(length)
	c.Log.Warn(message)
	if len(o.resumed)+len(o.killed) > 0 {
		c.Emit(record.ServerEvent(c.View.State().Servers.Get(c.ServerID), argonv1.Severity_SEVERITY_WARNING, reason, message))
	}
}

// split divides the resumed guests into those that were frozen and those that never stopped.
func (o *outage) split() (thawed, kept []guest) {
	for _, g := range o.resumed {
		if g.FrozenFor > 0 {
			thawed = append(thawed, g)
		} else {
			kept = append(kept, g)
		}
	}
	return thawed, kept
}

// describe returns the reason and the message of the outage's event.
func (o *outage) describe(length time.Duration) (reason, message string) {
	const precision = 100 * time.Millisecond
	thawed, kept := o.split()
	reason = "server-lease-lapsed"
	parts := []string{fmt.Sprintf("had no lease for %v because %s", length.Round(precision), o.cause)}
	if len(thawed) > 0 {
		longest := slices.MaxFunc(thawed, func(a, b guest) int { return cmp.Compare(a.FrozenFor, b.FrozenFor) }).FrozenFor
		parts = append(parts, fmt.Sprintf("resumed after a freeze of %v: %s", longest.Round(precision), names(thawed)))
	}
	if len(o.killed) > 0 {
		parts = append(parts, "killed: "+names(o.killed))
	}
	if len(parts) > 1 {
		reason = "server-fenced"
	}
	if len(kept) > 0 {
		parts = append(parts, "kept running: "+names(kept))
	}
	return reason, strings.Join(parts, "; ")
}

// maxNames is the number of machines that an event names for each outcome.
const maxNames = 8

// names lists the machines of the guests. It uses a guest's ID if the machine's name is unknown.
func names(guests []guest) string {
	var all []string
	for _, g := range guests {
		all = append(all, cmp.Or(g.name, g.ID))
	}
	slices.Sort(all)
	if more := len(all) - maxNames; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(all[:maxNames], ", "), more)
	}
	return strings.Join(all, ", ")
}
