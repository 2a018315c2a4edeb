package catalog

import (
	"context"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// minRequestTimeout is longer than an etcd leader election.
const minRequestTimeout = 5 * time.Second

// WithTimeout returns a context that ends after the request timeout, which is a third of the cluster's lease, and at
// least five seconds. A voter that is frozen or has lost power would otherwise block the caller until the connection
// times out. Each request of the store has this timeout anyway, so WithTimeout is for a sequence of requests, or for
// a wait on a view. s may be nil while the catalog is being opened.
func (s *Store) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if s == nil {
		return etcd{}.withTimeout(ctx)
	}
	return s.etcd.withTimeout(ctx)
}

func (e etcd) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, e.requestTimeout())
}

// requestTimeout grows more slowly than View.Timeout, so that a long lease leaves time for retries.
func (e etcd) requestTimeout() time.Duration {
	if e.settings == nil {
		return minRequestTimeout
	}
	return max(minRequestTimeout, record.Lease(e.settings.Load())/3)
}

// ScaleTimeout scales a timeout d, chosen for a small cluster, to a cluster with the given number
// of servers. Without scaling, thousands of servers could time out on a briefly busy voter, and
// their retries would keep it overloaded indefinitely.
func ScaleTimeout(d time.Duration, servers int) time.Duration {
	const twiceFrom = 1500
	return d * time.Duration(1+servers/twiceFrom)
}

// timeout implements View.Timeout. st may be nil.
func (st *State) timeout(d time.Duration) time.Duration {
	if st == nil {
		return d
	}
	const twiceFrom, maxFactor = 10 * time.Second, 10
	forLease := d * min(1+record.Lease(st.Cluster.GetSettings())/twiceFrom, maxFactor)
	return max(forLease, ScaleTimeout(d, st.Servers.Len()))
}
