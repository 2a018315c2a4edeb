package fence

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// This file resumes or kills the guests after a lapse of the lease.

const (
	// syncTimeout bounds the wait for a current view of a small cluster's catalog.
	syncTimeout = 2 * time.Second
	// killTimeout bounds the wait for a killed guest to exit. A guest that is blocked on a disk may
	// take longer, but it executes nothing more, and must not keep the other guests offline.
	killTimeout = time.Second
)

// recoverGuests resumes or kills each guest whose lease has lapsed, and returns the remaining guests.
// known lists the guests from before the lapse, some of which may have been killed already.
func (c *Coordinator) recoverGuests(ctx context.Context, known []guest) ([]guest, error) {
	c.mu.Lock()
	lease := c.leases
	c.mu.Unlock()
	guests, err := c.guests(ctx)
	if err != nil {
		return nil, err
	}
	lapsed := slices.DeleteFunc(slices.Clone(guests), func(g guest) bool { return g.Lapsed == 0 })
	var resumed []guest
	if len(lapsed) > 0 {
		if resumed, err = c.resumeOrKill(ctx, lapsed); err != nil {
			return nil, err
		}
	}
	guests = slices.DeleteFunc(guests, func(g guest) bool { return g.Lapsed != 0 && !contains(resumed, g) })
	if o := c.settle(lease, lapsed); o != nil {
		o.resumed = resumed
		known = slices.DeleteFunc(slices.Clone(known), c.exitedWithoutSignal)
		for _, g := range slices.Concat(known, lapsed) {
			if !contains(guests, g) && !contains(o.killed, g) {
				o.killed = append(o.killed, g)
			}
		}
		c.report(o)
	}
	return guests, nil
}

// exitedWithoutSignal reports whether a guest has exited and was not killed.
func (c *Coordinator) exitedWithoutSignal(g guest) bool {
	exit := c.Supervisor.Exit(g.ID)
	return exit != nil && exit.Code >= 0
}

func contains(list []guest, g guest) bool {
	return slices.ContainsFunc(list, func(other guest) bool { return other.ID == g.ID })
}

// resumeOrKill reads the current catalog, resumes the guests that it still expects on this server,
// and kills the others. It returns the resumed guests.
//
// The read follows the grant of the lease, and the controller takes a workload over only in a
// transaction that finds no lease. An assignment that is unchanged in this read therefore stays
// unchanged for as long as the lease lasts.
func (c *Coordinator) resumeOrKill(ctx context.Context, lapsed []guest) (resumed []guest, err error) {
	checked := c.Now()
	bounded, cancel := c.View.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := c.View.Sync(bounded); err != nil {
		return nil, fmt.Errorf("read the assignments of frozen guests: %w", err)
	}
	st := c.View.State()
	var kills sync.WaitGroup
	defer kills.Wait()
	for _, g := range lapsed {
		if !g.mayResume(st, c.ServerID) {
			kills.Go(func() { c.kill(ctx, g) })
			continue
		}
		if err := c.Supervisor.Resume(ctx, g.ID, checked); err != nil {
			return nil, err
		}
		if resumed = append(resumed, g); g.FrozenFor > 0 {
			c.Thawed(g.machineID)
		}
	}
	return resumed, nil
}

func (c *Coordinator) kill(ctx context.Context, g guest) {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := c.Supervisor.Kill(ctx, g.ID); err != nil {
		c.Log.Warn("guest that is no longer assigned to this server has not exited yet", "guest", g.ID, "err", err)
	}
}

// settle unblocks the guests' traffic, unless the lease has lapsed again since the given one began.
// It returns the outage that has just ended, or nil if there was none.
func (c *Coordinator) settle(lease uint64, lapsed []guest) *outage {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leases != lease || c.settled == lease {
		return nil
	}
	c.settled = lease
	c.Networks.LeaseRenewed(c.until)
	o := c.outage
	if c.outage = nil; o == nil && len(lapsed) > 0 { // Only the supervisor saw the lapse.
		o = &outage{began: lapsed[0].Lapsed, cause: causeNoDaemon}
	}
	return o
}
