package network

import (
	"context"
	"errors"
	"time"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/filter"
)

// This file passes the server's lease and the machines' permits to the kernel, which drops the
// traffic that neither covers. See docs/decisions/0079.

// Gate reports whether this server holds its lease and has read the given catalog revision since
// the lease began. It is implemented by lease.Gate.
type Gate interface{ Allowed(revision int64) bool }

// Permit exempts one machine from the expiry of the server's lease. Its deadlines are on
// CLOCK_BOOTTIME, and boottime.Forever never expires.
type Permit = filter.Permit

// Permit replaces all earlier permits, including those of an earlier daemon, and returns once the
// kernel has them. The catalog view must be loaded.
func (n *Reconciler) Permit(byMachineID map[string]Permit) error {
	if n.view.State() == nil {
		return errors.New("set network permits: the catalog is not loaded yet")
	}
	list, _ := n.current()
	revived, err := n.fence.Permit(list, byMachineID)
	if revived {
		n.revived.Store(true)
	}
	n.wake()
	return err
}

// LeaseRenewed records the new expiry of this server's lease. It does not wait for the kernel,
// because that could delay the next renewal.
func (n *Reconciler) LeaseRenewed(until time.Duration) {
	for old := n.lease.Load(); int64(until) > old && !n.lease.CompareAndSwap(old, int64(until)); old = n.lease.Load() {
	}
	select {
	case n.renewed <- struct{}{}:
	default:
	}
}

// LimitLease makes the lease expire in the kernel no later than the given time on CLOCK_BOOTTIME.
func (n *Reconciler) LimitLease(until time.Duration) error {
	n.leaseMu.Lock()
	defer n.leaseMu.Unlock()
	for old := n.lease.Load(); int64(until) < old && !n.lease.CompareAndSwap(old, int64(until)); old = n.lease.Load() {
	}
	defer n.wake()
	return n.fence.Limit(until)
}

// gatePollInterval is how often a new lease checks whether the catalog has been read.
const gatePollInterval = 10 * time.Millisecond

// runLease passes each renewal to the kernel until ctx is done. The next renewal retries a failure.
func (n *Reconciler) runLease(ctx context.Context) {
	var poll <-chan time.Time
	for ctx.Err() == nil {
		select {
		case <-n.renewed:
		case <-poll:
		case <-ctx.Done(): // The lease may just have been extended for a daemon restart.
		}
		poll = nil
		switch err := n.syncLease(); {
		case errors.Is(err, errStaleView):
			poll = time.After(gatePollInterval)
		case err != nil:
			n.log.Warn("failed to extend the lease in the kernel; guests and floating IPs may lose connectivity", "err", err)
		}
	}
}

var errStaleView = errors.New("the catalog has not been read under the new lease")

// syncLease extends the lease in the kernel. After a lapse it first brings the host's addresses and
// rules up to date, because guests and floating IPs may have moved to other servers.
func (n *Reconciler) syncLease() error {
	until := time.Duration(n.lease.Load())
	if until <= boottime.Now() {
		return nil
	}
	if err := n.setLease(n.fence.Extend, until); !errors.Is(err, filter.ErrLeaseLapsed) {
		return err
	}
	if st := n.view.State(); st == nil || !n.gate.Allowed(st.Revision) {
		return errStaleView
	}
	if err := n.fabric.Refresh(); err != nil {
		return err
	}
	if err := n.setLease(n.fence.Resume, until); err != nil {
		return err
	}
	n.revived.Store(true)
	n.wake()
	return nil
}

// setLease calls set with until, or with an earlier deadline if LimitLease has run meanwhile.
func (n *Reconciler) setLease(set func(until time.Duration) error, until time.Duration) error {
	n.leaseMu.Lock()
	defer n.leaseMu.Unlock()
	return set(min(until, time.Duration(n.lease.Load())))
}
