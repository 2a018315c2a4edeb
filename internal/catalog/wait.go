package catalog

import (
	"cmp"
	"context"
	"fmt"
	"slices"
)

// This file lets callers wait until a View has reached a revision.
//
// After an outage, every follower of a relay waits at once. A waiter therefore neither polls nor wakes
// for earlier revisions. Thousands of waiters that did so would starve the view that they wait for.

// revisionWaiter is a caller that waits for a revision. The reached channel is closed when the view has it.
type revisionWaiter struct {
	revision int64
	reached  chan struct{}
}

// Sync waits until the view reflects every write that completed before the call. It requires a
// quorum of voters; see Unavailable.
func (v *View) Sync(ctx context.Context) error {
	revision, err := v.store.Revision(ctx)
	if err != nil {
		return err
	}
	return v.WaitFor(ctx, revision)
}

// WaitFor waits until the view has reached the given revision. Run must be running. The wait is
// bounded only by ctx.
func (v *View) WaitFor(ctx context.Context, revision int64) error {
	return v.waitFor(ctx, revision, revision)
}

// waitFor waits until the view has reached the given revision. If the view streams the catalog from
// another server, it asks that server for an update to at least the revision in the "wanted"
// argument.
func (v *View) waitFor(ctx context.Context, revision, wanted int64) error {
	w := v.addWaiter(revision)
	if w == nil {
		return nil
	}
	// The latest revision may come from a write outside the watched prefix. The watch reports such a
	// revision only in a progress notification.
	v.requestProgress(wanted)
	select {
	case <-w.reached:
		return nil
	case <-ctx.Done():
		v.removeWaiter(w)
		return fmt.Errorf("catalog: wait for revision %d: %w", revision, ctx.Err())
	}
}

// awaitState requests updates until the view has a state for which ready returns true.
func (v *View) awaitState(ctx context.Context, ready func(*State) bool) error {
	for {
		st, advanced := v.now()
		if st != nil && ready(st) {
			return nil
		}
		v.requestProgress(0)
		select {
		case <-advanced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// addWaiter registers a waiter, or returns nil if the view already has the revision.
func (v *View) addWaiter(revision int64) *revisionWaiter {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.state != nil && v.state.Revision >= revision {
		return nil
	}
	w := &revisionWaiter{revision: revision, reached: make(chan struct{})}
	i, _ := slices.BinarySearchFunc(v.waiters, revision, func(w *revisionWaiter, r int64) int { return cmp.Compare(w.revision, r) })
	v.waiters = slices.Insert(v.waiters, i, w)
	return w
}

func (v *View) removeWaiter(w *revisionWaiter) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if i := slices.Index(v.waiters, w); i >= 0 {
		v.waiters = slices.Delete(v.waiters, i, i+1)
	}
}

func (v *View) hasWaiters() bool {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return len(v.waiters) > 0
}

// wakeWaiters releases the waiters for revisions up to the given one. The caller must hold mu.
func (v *View) wakeWaiters(revision int64) {
	for len(v.waiters) > 0 && v.waiters[0].revision <= revision {
		close(v.waiters[0].reached)
		v.waiters = v.waiters[1:]
	}
}

// requestProgress signals Run to ask for a watch progress notification.
func (v *View) requestProgress(revision int64) {
	v.mu.Lock()
	v.wanted = max(v.wanted, revision)
	v.mu.Unlock()
	select {
	case v.progressRequests <- struct{}{}:
	default:
	}
}
