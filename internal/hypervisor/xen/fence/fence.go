// Package fence keeps Xen domains from running without a lease. It runs in the supervisor.
//
// A domain is not a process: freezing a cgroup does not stop it, and it survives dom0's processes and
// even a hang of dom0's kernel. The package therefore maintains this invariant:
//
//	A domain is unpaused only while Xen's watchdog for dom0 is set to reset the host no later than
//	the domain's deadline.
//
// The watchdog counts whole seconds, so a domain is paused during the last second before its
// deadline. A domain whose process has exited is paused and destroyed. Domains that Argon did not
// create are ignored. The supervisor decides the deadlines, which are CLOCK_BOOTTIME.
package fence

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
)

// uuidPrefix marks the domains that belong to Argon.
const uuidPrefix = "argon\x00"

// UUID returns the UUID of the domain that belongs to one of the supervisor's processes.
func UUID(processID string) (u hypercall.UUID) {
	sum := sha256.Sum256([]byte(processID))
	copy(u[copy(u[:], uuidPrefix):], sum[:])
	return u
}

// Managed reports whether Argon created a domain.
func Managed(d hypercall.Domain) bool { return bytes.HasPrefix(d.UUID[:], []byte(uuidPrefix)) }

// idleTimeout is the watchdog's timeout while no domain has a deadline. Stopping the timer instead
// would give it up, and dom0 has only two.
const idleTimeout = 1 << 30 * time.Second

// host performs the effects of fencing.
type host interface {
	Domains() ([]hypercall.Domain, error)
	Pause(hypercall.ID) error
	Unpause(hypercall.ID) error
	// setWatchdog sets the watchdog's timeout, which is a whole number of seconds.
	setWatchdog(timeout time.Duration) error
	// setTracked tells a domain's shim whether the invariant covers the domain.
	setTracked(d domainKey, tracked bool) error
	// destroy starts to destroy a domain, unless that is already in progress.
	destroy(hypercall.ID)
}

// domainKey identifies a domain even if its ID is reused, or its guest reboots with the same UUID.
type domainKey struct {
	id   hypercall.ID
	uuid hypercall.UUID
}

type domain struct {
	// paused is set while the enforcer holds one of the domain's pauses.
	paused bool
	// orphaned is set once the domain's process has exited. It is never cleared.
	orphaned bool
	tracked  bool
}

// enforcer maintains the package's invariant. It is not safe for concurrent use.
type enforcer struct {
	host      host
	now       func() time.Duration
	deadlines map[hypercall.UUID]time.Duration
	domains   map[domainKey]*domain
	// resetAt is the latest time at which the watchdog fires, or zero before it is first set.
	resetAt time.Duration
}

// enforce pauses the domains that may not run, sets the watchdog for the others, and only then
// unpauses those. If a domain cannot be paused, the watchdog is left to expire.
func (e *enforcer) enforce() error {
	if err := e.refresh(); err != nil {
		return err
	}
	now, earliest := e.now(), boottime.Forever
	var failed error
	mayRun := map[domainKey]bool{}
	for key, d := range e.domains {
		deadline, known := e.deadlines[key.uuid]
		d.orphaned = d.orphaned || !known
		if mayRun[key] = !d.orphaned && deadline-now >= time.Second; mayRun[key] {
			earliest = min(earliest, deadline)
		} else {
			failed = errors.Join(failed, e.setPaused(key, true))
		}
	}
	if failed != nil {
		return failed
	}
	failed = e.arm(earliest)
	armed := failed == nil && e.resetAt != 0 && e.resetAt <= earliest
	for key, d := range e.domains {
		err := e.setPaused(key, !mayRun[key] || !armed)
		if d.orphaned {
			e.host.destroy(key.id)
		} else if err == nil && !d.tracked {
			err = e.host.setTracked(key, true)
			d.tracked = err == nil
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

// refresh updates the set of domains.
func (e *enforcer) refresh() error {
	list, err := e.host.Domains()
	if err != nil {
		return err
	}
	current := map[domainKey]*domain{}
	for _, d := range list {
		if key := (domainKey{d.ID, d.UUID}); Managed(d) {
			current[key] = cmp.Or(e.domains[key], &domain{})
		}
	}
	for key := range e.domains {
		if current[key] == nil {
			_ = e.host.setTracked(key, false) // A stale mark matches no other domain.
		}
	}
	e.domains = current
	return nil
}

// arm makes the watchdog fire as late as possible, but not after deadline. If the deadline is too
// close, e.resetAt may be later than the deadline afterwards.
func (e *enforcer) arm(deadline time.Duration) error {
	for {
		now := e.now()
		timeout := min(deadline-now, idleTimeout).Truncate(time.Second)
		if timeout <= 0 || e.resetAt <= deadline && e.resetAt >= now+timeout {
			return nil
		}
		if err := e.host.setWatchdog(timeout); err != nil {
			return err
		}
		// Xen starts the timeout when it receives the hypercall, which may have been delayed.
		if e.resetAt = e.now() + timeout; e.resetAt <= deadline {
			return nil
		}
	}
}

func (e *enforcer) setPaused(key domainKey, paused bool) error {
	d, change := e.domains[key], e.host.Unpause
	if d.paused == paused {
		return nil
	}
	if paused {
		change = e.host.Pause
	}
	if err := change(key.id); err != nil && !errors.Is(err, unix.ESRCH) { // ESRCH means that the domain is gone.
		return err
	}
	d.paused = paused
	return nil
}
