package fence

import (
	"maps"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
)

// simulatedHost is a hypervisor whose clock advances during every hypercall.
type simulatedHost struct {
	now, resetAt time.Duration
	pauses       map[hypercall.ID]int
	tracked      map[hypercall.ID]bool
	destroyed    map[hypercall.ID]bool
	// hypercall is called before each effect, and returns the effect's error.
	hypercall func() error
	// unpaused is called after each Unpause.
	unpaused func(hypercall.ID)
}

func newSimulation() (*simulatedHost, *enforcer) {
	h := &simulatedHost{
		resetAt: boottime.Forever, pauses: map[hypercall.ID]int{}, tracked: map[hypercall.ID]bool{}, destroyed: map[hypercall.ID]bool{},
		hypercall: func() error { return nil }, unpaused: func(hypercall.ID) {},
	}
	return h, &enforcer{host: h, now: func() time.Duration { return h.now }, deadlines: map[hypercall.UUID]time.Duration{}}
}

func uuidOf(id hypercall.ID) hypercall.UUID { return UUID(id.String()) }

// Domains returns dom0, two of Argon's domains, and a domain of the operator's.
func (h *simulatedHost) Domains() ([]hypercall.Domain, error) {
	return []hypercall.Domain{{}, {ID: 1, UUID: uuidOf(1)}, {ID: 2, UUID: uuidOf(2)}, {ID: 3, UUID: hypercall.UUID{7}}}, h.hypercall()
}

func (h *simulatedHost) do(effect func()) error {
	err := h.hypercall()
	if err == nil {
		effect()
	}
	return err
}

func (h *simulatedHost) Pause(id hypercall.ID) error { return h.do(func() { h.pauses[id]++ }) }

func (h *simulatedHost) Unpause(id hypercall.ID) error {
	return h.do(func() { h.pauses[id]--; h.unpaused(id) })
}

func (h *simulatedHost) setWatchdog(timeout time.Duration) error {
	return h.do(func() { h.resetAt = h.now + timeout/time.Second*time.Second })
}

func (h *simulatedHost) setTracked(d domainKey, tracked bool) error {
	return h.do(func() { h.tracked[d.id] = tracked })
}

func (h *simulatedHost) destroy(id hypercall.ID) { h.destroyed[id] = true }

// Dom0 may hang after any enforcement or unpause. A domain that runs at that point must be stopped
// by the watchdog before its deadline, even if hypercalls are slow or fail.
func TestWatchdogCoversRunningDomains(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, e := newSimulation()
		draw := func(name string, limit int) time.Duration {
			return time.Duration(rapid.IntRange(0, limit).Draw(t, name)) * 50 * time.Millisecond
		}
		slow := rapid.Bool().Draw(t, "slow")
		h.hypercall = func() error {
			if slow {
				h.now += draw("delay", 30)
			} else if rapid.IntRange(0, 9).Draw(t, "failure") == 9 {
				return unix.EIO
			}
			return nil
		}
		h.unpaused = func(id hypercall.ID) {
			if deadline := e.deadlines[uuidOf(id)]; h.pauses[id] < 0 || h.tracked[id] && h.pauses[id] == 0 && h.resetAt > deadline {
				t.Fatalf("domain %d has %d pauses and the deadline %v, and the watchdog fires at %v", id, h.pauses[id], deadline, h.resetAt)
			}
		}
		for range 50 {
			h.now += draw("sleep", 20)
			for id := hypercall.ID(1); id <= 2; id++ {
				e.deadlines[uuidOf(id)] = max(e.deadlines[uuidOf(id)], h.now+draw("lease", 80))
			}
			_ = e.enforce()
			h.unpaused(1)
			h.unpaused(2)
		}
	})
}

func TestEnforce(t *testing.T) {
	h, e := newSimulation()
	check := func(step string, pauses ...int) {
		t.Helper()
		err := e.enforce()
		if got := []int{h.pauses[0], h.pauses[1], h.pauses[2], h.pauses[3]}; err != nil || !slices.Equal(got, pauses) || h.resetAt <= h.now+interval {
			t.Fatalf("%s at %v: pauses %v, want %v; reset at %v; %v", step, h.now, got, pauses, h.resetAt, err)
		}
	}
	e.deadlines[uuidOf(1)], e.deadlines[uuidOf(2)] = 2700*time.Millisecond, boottime.Forever
	for ; h.now <= 1700*time.Millisecond; h.now += interval {
		check("with a lease", 0, 0, 0, 0)
	}
	check("in the last second", 0, 1, 0, 0)
	if h.now += 24 * time.Hour; h.resetAt <= h.now {
		t.Fatal("the watchdog is armed for a paused domain, or for one that is exempt from fencing")
	}
	e.deadlines[uuidOf(1)] = h.now + time.Minute
	check("with a new lease", 0, 0, 0, 0)
	e.deadlines[uuidOf(2)] = h.now + 3*time.Second
	if check("with a lowered deadline", 0, 0, 0, 0); h.resetAt != h.now+3*time.Second {
		t.Fatalf("the watchdog fires in %v, want 3s", h.resetAt-h.now)
	}
	delete(e.deadlines, uuidOf(2))
	check("without a process", 0, 0, 1, 0)
	e.deadlines[uuidOf(2)] = boottime.Forever
	check("with a new process that has the same ID", 0, 0, 1, 0)
	if !maps.Equal(h.destroyed, map[hypercall.ID]bool{2: true}) {
		t.Errorf("destroyed %v, want only domain 2", h.destroyed)
	}
}
