package subvolumes

import (
	"context"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephfs"
)

// A client that disappears keeps its locks and capabilities until its session times out after a
// minute. Argon knows sooner that the client is gone, and evicts it.

const (
	// checkInterval is how often the catalog is checked for clients that have left.
	checkInterval = 500 * time.Millisecond
	// These bound the timeout of an attempt, which doubles after each failure. A request to a metadata
	// server that was lost together with the client never completes.
	minEvictTimeout, maxEvictTimeout = 5 * time.Second, 40 * time.Second
)

// evictLoop evicts a store's stale clients at the start and whenever a client leaves, until ctx is done.
func (l Leader) evictLoop(ctx context.Context, store string) {
	var before clients
	due, timeout := true, minEvictTimeout
	for backoff.Sleep(ctx, backoff.UntilNextTick(checkInterval)) == nil {
		st, lost := l.View.State(), l.Lost()
		now := clientsOf(st, store, lost)
		for name := range before.hostnames {
			due = due || !now.hostnames[name]
		}
		if before, due = now, due && len(now.users) > 0; !due || l.FailingOver(catalog.Named(&st.Stores, store), lost) {
			continue
		}
		if err := l.evictStale(ctx, store, timeout); err != nil {
			l.Log.Warn("failed to evict CephFS clients; retrying", "store", store, "err", err)
			timeout = min(2*timeout, maxEvictTimeout)
			continue
		}
		due, timeout = false, minEvictTimeout
	}
}

func (l Leader) evictStale(ctx context.Context, store string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	client, err := l.Client(ctx, store)
	if err != nil {
		return err
	}
	sessions, err := cephfs.Sessions(ctx, client)
	if err != nil {
		return err
	}
	// The catalog is read after the sessions, so it has the assignment of every legitimate client.
	if err := l.View.Sync(ctx); err != nil {
		return err
	}
	stale := clientsOf(l.View.State(), store, l.Lost()).stale(sessions)
	for _, s := range stale {
		l.Log.Info("evicting a CephFS client", "store", store, "client", s.Hostname)
	}
	return cephfs.Fence(ctx, client, stale)
}

// clients holds the CephX users of a store's shares, and the host names that may have sessions.
type clients struct{ users, hostnames map[string]bool }

func clientsOf(st *catalog.State, store string, lost map[string]time.Time) clients {
	c := clients{users: map[string]bool{}, hostnames: map[string]bool{}}
	if st.Cluster.GetHaPaused() != nil { // The workloads of a disconnected server keep running.
		lost = nil
	}
	add := func(m *catalogv1.Machine) bool {
		server := m.GetAssignment().GetServerId()
		if _, wasLost := lost[server]; m.GetInstanceOf() != nil && server != "" && (!wasLost || placement.Alive(st, server)) {
			c.hostnames[sharerecord.CephHostname(m)] = true
		}
		return true
	}
	for app := range st.SharesIn(store) {
		id := app.GetMeta().GetId()
		c.users[cephfs.User(id, false)], c.users[cephfs.User(id, true)] = true, true
		st.InstancesOf(id)(add)
		st.InProjectOf(app).MachinesSharing(app.GetMeta().GetName())(add)
	}
	return c
}

// stale returns the sessions to evict. It ignores the clients that this cluster did
// not start, because others may use the same file system.
func (c clients) stale(sessions []cephfs.Session) (list []cephfs.Session) {
	for _, s := range sessions {
		if c.users[s.User] && sharerecord.IsCephHostname(s.Hostname) && !c.hostnames[s.Hostname] {
			list = append(list, s)
		}
	}
	return list
}
