package supervisor

import (
	"time"

	"github.com/argon-cluster/argon/internal/host/boottime"
)

// This file decides which guests may execute. It performs no I/O. All times are CLOCK_BOOTTIME.

// Guest describes how a guest is affected by fencing.
type Guest struct {
	ID string `json:"id"`
	// Lapsed is when the lease that covered the guest expired, or 0 if the guest is covered. A later
	// lease covers the guest only after Client.Resume, because another server may have taken over
	// in between.
	Lapsed time.Duration `json:"lapsed,omitempty"`
	// Permit is the time until which the guest may execute even if it is not covered by a lease.
	Permit time.Duration `json:"permit,omitempty"`
	// Frozen is set while the guest is frozen. FrozenFor is the total time for which it has been
	// frozen since Lapsed.
	Frozen    bool          `json:"frozen,omitempty"`
	FrozenFor time.Duration `json:"frozen_for,omitempty"`
}

// freezeTimeout is how long the threads of a frozen guest may stay runnable before the guest is
// killed. The timeout can be generous, because these threads execute only kernel code. On an
// overloaded host they may wait for seconds before they get a CPU on which to stop.
const freezeTimeout = 30 * time.Second

// guestState is the step that fencing has reached for one guest.
type guestState uint8

const (
	executing guestState = iota
	freezing             // The cgroup is frozen, but its threads have not been checked yet.
	frozen
	dying // The guest could not be frozen and was killed, but has not exited yet.
)

// fencedGuest is the fence's record of one guest.
type fencedGuest struct {
	state          guestState
	lapsed, permit time.Duration
	// frozenAt is when the current freeze began. frozenBefore is the total of earlier freezes since
	// the lease lapsed.
	frozenAt, frozenBefore time.Duration
}

// fence tracks the lease and the guests. Its invariant is that a guest executes only while one
// unbroken lease has covered it since it was started or resumed, or while it has a permit.
type fence struct {
	// began is when the current unbroken lease began, and deadline is when it expires.
	began, deadline time.Duration
	guests          map[string]*fencedGuest
}

// expire marks all guests as lapsed if the lease has expired. Every method that extends or uses the
// lease calls expire first, so that no lapse goes unnoticed when the alarm is late.
func (f *fence) expire(now time.Duration) (expired bool) {
	if now < f.deadline {
		return false
	}
	for _, g := range f.guests {
		if g.lapsed == 0 {
			g.lapsed, g.frozenBefore = max(f.deadline, 1), 0
		}
	}
	return true
}

// extend moves the deadline later. It never moves it earlier.
func (f *fence) extend(now, until time.Duration) {
	if f.expire(now) {
		f.began = now
	}
	f.deadline = max(f.deadline, until)
}

// lower moves the deadline earlier. It is used when a shorter lease follows a long one.
func (f *fence) lower(until time.Duration) { f.deadline = min(f.deadline, until) }

// resume makes the current lease cover a guest again. It reports false if the lease has not been
// held without a break since checked, the time at which the caller began to verify the guest's
// assignment.
func (f *fence) resume(now time.Duration, id string, checked time.Duration) bool {
	if f.expire(now) || checked < f.began {
		return false
	}
	if g := f.guests[id]; g != nil {
		g.lapsed = 0
	}
	return true
}

// permit replaces the permits of all guests.
func (f *fence) permit(until map[string]time.Duration) {
	for id, g := range f.guests {
		g.permit = until[id]
	}
}

// mayRunUntil returns the time until which g may execute.
func (f *fence) mayRunUntil(g *fencedGuest) time.Duration {
	if g.lapsed != 0 {
		return g.permit
	}
	return max(g.permit, f.deadline)
}

// next returns the earliest time after now at which the fence must be enforced again, or
// boottime.Forever.
func (f *fence) next(now time.Duration) time.Duration {
	next := boottime.Forever
	if now < f.deadline {
		next = f.deadline
	}
	for _, g := range f.guests {
		switch g.state {
		case executing:
			next = min(next, f.mayRunUntil(g))
		case freezing:
			next = min(next, g.frozenAt+freezeTimeout)
		}
	}
	return next
}

// holds reports whether every guest that may not execute is frozen.
func (f *fence) holds(now time.Duration) bool {
	for _, g := range f.guests {
		if g.state == dying || g.state == executing && now >= f.mayRunUntil(g) {
			return false
		}
	}
	return true
}

// describe returns the state of all guests that are not being killed, in no particular order.
func (f *fence) describe(now time.Duration) []Guest {
	var list []Guest
	for id, g := range f.guests {
		if g.state == dying {
			continue
		}
		one := Guest{ID: id, Lapsed: g.lapsed, Permit: g.permit, Frozen: g.state != executing, FrozenFor: g.frozenBefore}
		if one.Frozen {
			one.FrozenFor += now - g.frozenAt
		}
		list = append(list, one)
	}
	return list
}
