package catalog

import (
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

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
