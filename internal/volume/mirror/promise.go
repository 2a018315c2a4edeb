package mirror

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
)

// This file implements the primary's side of promises (rule I10, docs/decisions/0080).

// maxPromise bounds the remaining promise time that a replica can report, so that a compromised
// replica cannot keep others out of the in-sync set. It is the longest lease TTL.
const maxPromise = time.Minute

// Location identifies a replica and its server.
type Location struct {
	ReplicaID uint32
	ServerID  string
}

// PromiseFunc asks one replica of a volume for a promise to this server, which is the primary of the
// given epoch.
type PromiseFunc func(ctx context.Context, volumeID string, at Location, epoch uint64, d time.Duration) error

// BeginPromise returns the replicas that must all promise, to rule out a takeover for the duration
// d. These are the replicas that the catalog can list as in sync during that time: the recorded
// set, the proposed set, and the joining replicas. No other replica joins the set until d has
// passed.
func (c *Core) BeginPromise(now, d time.Duration) ([]Location, error) {
	if c.phase == ended {
		return nil, errOr(c.err, volume.ErrClosed)
	}
	c.notePromise(now, d)
	var ask []Location
	for _, p := range c.peers {
		if c.inSet(p.id) || c.inProposal(p.id) || p.role == joining {
			ask = append(ask, Location{ReplicaID: p.id, ServerID: p.serverID})
		}
	}
	for _, m := range c.set {
		if c.peer(m.ID) == nil {
			return nil, fmt.Errorf("in-sync replica %d is missing from the volume's record", m.ID)
		}
	}
	return ask, nil
}

// notePromise records that this server may rely on promises for the duration d from now.
func (c *Core) notePromise(now, d time.Duration) {
	if d > 0 && !c.breaks(BreakJoinUnpromised) {
		c.promisedUntil = max(c.promisedUntil, now+min(d, maxPromise))
	}
}

// Promise implements volume.Promiser. It asks the replicas concurrently, and returns the first
// refusal.
func (a *Attachment) Promise(ctx context.Context, d time.Duration) error {
	if err := a.collectPromises(ctx, d); err != nil {
		return fmt.Errorf("request promises for volume %s: %w", a.volume.GetMeta().GetName(), err)
	}
	return nil
}

func (a *Attachment) collectPromises(ctx context.Context, d time.Duration) error {
	if a.opts.Promise == nil {
		return errors.ErrUnsupported
	}
	if d <= 0 || d > maxPromise {
		return fmt.Errorf("invalid duration %v (want at most %v)", d, maxPromise)
	}
	a.mu.Lock()
	ask, err := a.core.BeginPromise(time.Since(a.start), d)
	a.mu.Unlock()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Do not wait for these goroutines after a refusal or a timeout, because a local replica blocks
	// while the run directory's file system hangs.
	answers := make(chan error, len(ask))
	for _, at := range ask {
		go func() {
			err := a.opts.Promise(ctx, a.opts.VolumeID, at, a.Epoch(), d)
			if err != nil {
				err = fmt.Errorf("replica %d: %w", at.ReplicaID, err)
			}
			answers <- err
		}()
	}
	for range ask {
		select {
		case err := <-answers:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
