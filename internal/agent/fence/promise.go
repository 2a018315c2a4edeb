package fence

import (
	"context"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file keeps guests running on their replicas' promises while the lease is late
// (docs/decisions/0080).

// These divisors express the timing of promises as fractions of the lease TTL.
const (
	// The lease is late when half of the TTL remains, which timely renewals never allow.
	lateDivisor = 2
	// roundDivisor gives the timeout of one round of requests, and pauseDivisor the delay between
	// rounds. A promise thus outlasts one failed round.
	roundDivisor = 4
	pauseDivisor = 8
)

// keepPromises requests promises for as long as the lease is late or guests await their recovery,
// until ctx is done. While renewals are timely it sends nothing, so a server that crashes leaves no
// promise that would delay its failover.
func (c *Coordinator) keepPromises(ctx context.Context) {
	for {
		ttl, st := record.DefaultLease, c.View.State()
		if st != nil {
			ttl = record.Lease(st.Cluster.GetSettings())
		}
		pause := min(c.untilLate(ttl), ttl/lateDivisor)
		if pause <= 0 {
			pause = ttl / pauseDivisor
			if st != nil {
				c.requestPromises(ctx, ttl)
			}
		}
		if backoff.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// untilLate returns how long it takes until the guests need promises. It is not positive if they
// need them now.
func (c *Coordinator) untilLate(ttl time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.Now()
	left := c.until - ttl/lateDivisor - now
	if left <= 0 && c.lateAt == 0 {
		c.lateAt = now
	}
	if c.settled != c.leases {
		return 0
	}
	return left
}

// requestPromises runs one round of requests, and extends the permit of each guest for which the
// replicas of all volumes have promised.
func (c *Coordinator) requestPromises(ctx context.Context, ttl time.Duration) {
	guests, err := c.guests(ctx)
	if err != nil {
		c.Log.Debug("failed to request promises", "err", err)
		return
	}
	round, cancel := context.WithTimeout(ctx, ttl/roundDivisor)
	defer cancel()
	st, until := c.View.State(), c.Now()+ttl-lease.Margin(ttl)
	promised := make([]bool, len(guests))
	var requests sync.WaitGroup
	for i, g := range guests {
		requests.Go(func() { promised[i] = c.promiseAll(round, g.assigned(st, c.ServerID).GetSpec().GetVolumeIds(), ttl) })
	}
	requests.Wait()
	err = c.updatePermits(ctx, func(e grounds) {
		for i, g := range guests {
			if promised[i] {
				e.promised[g.ID] = until
			}
		}
	})
	if err != nil && ctx.Err() == nil {
		c.Log.Warn("failed to keep guests running on their replicas' promises", "err", err)
	}
}

// promiseAll reports whether the replicas of all the volumes have promised. It returns false if
// there are no volumes, because a takeover then needs no replica.
func (c *Coordinator) promiseAll(ctx context.Context, volumeIDs []string, d time.Duration) bool {
	for _, id := range volumeIDs {
		if err := c.Promise(ctx, id, d); err != nil {
			c.Log.Debug("replicas gave no promise", "volume", id, "err", err)
			return false
		}
	}
	return len(volumeIDs) > 0
}
