package network

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file acknowledges that this server no longer answers for floating IPs that were reassigned or
// removed. No other server answers for them before that. See docs/decisions/0085.

const (
	// acknowledgeTimeout bounds one attempt, and acknowledgeRetry is the delay after a failed one.
	acknowledgeTimeout = 5 * time.Second
	acknowledgeRetry   = 500 * time.Millisecond
)

// RunReleases acknowledges this server's pending releases until ctx is done. The catalog view must be
// loaded, and RunFloatingIPs must be running.
func (n *Reconciler) RunReleases(ctx context.Context, store *catalog.Store) error {
	var lastFailure string
	for {
		changed := n.view.Changed()
		var retry <-chan time.Time
		if err := n.acknowledgeReleases(ctx, store); err == nil {
			lastFailure = ""
		} else if ctx.Err() == nil {
			if err.Error() != lastFailure {
				n.log.Warn("failed to release floating IPs; retrying", "err", err)
			}
			lastFailure, changed, retry = err.Error(), nil, time.After(acknowledgeRetry)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// acknowledgeReleases brings the host's addresses, NAT rules and BGP routes up to date, and then
// deletes this server's pending releases. The records are read first and written at that revision, so
// an acknowledgement never covers a change that the host has not applied.
func (n *Reconciler) acknowledgeReleases(ctx context.Context, store *catalog.Store) error {
	st := n.view.State()
	leaving := slices.Collect(st.FloatingIPsLeaving(n.serverID))
	if len(leaving) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, acknowledgeTimeout)
	defer cancel()
	if err := n.fabric.Refresh(); err != nil {
		return fmt.Errorf("remove addresses and NAT rules: %w", err)
	}
	if err := n.flushRoutes(ctx); err != nil {
		return fmt.Errorf("withdraw BGP routes: %w", err)
	}
	for _, a := range leaving {
		a = proto.CloneOf(a)
		record.AcknowledgeRelease(a, n.serverID)
		// After a conflict, the view delivers the newer record and causes another attempt.
		err := store.TxnOn(st).Put(a).Commit(ctx)
		if err != nil && !errors.Is(err, catalog.ErrConflict) && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return nil
}

// flushRoutes waits until runAnnouncements has passed the current routes to the BGP sessions.
func (n *Reconciler) flushRoutes(ctx context.Context) error {
	result := make(chan error, 1)
	select {
	case n.flushCh <- result:
		return <-result
	case <-ctx.Done():
		return ctx.Err()
	}
}
