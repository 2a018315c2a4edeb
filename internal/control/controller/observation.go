package controller

import (
	"context"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// Observation is what one observer has seen in the catalog, and when by its own
// clock. Whether a server lives is decided by it alone: the times in records are
// of other hosts' clocks, which may be wrong by any amount and are set right at
// any moment. It is a value; Observe makes the next one.
type Observation struct {
	// Lost are the servers that are lost, with the instant since when this
	// observer knows. A server that is not, may still be without a lease: see
	// Observe.
	Lost map[string]time.Time

	// servers and leases are by the server's id, checkpoints by theirs.
	servers, leases, checkpoints map[string]sighting
}

// sighting is when a record was first seen as it is.
type sighting struct {
	// version differs when the record became another one, in the sense of who
	// keeps the sighting.
	version int64
	at      time.Time
}

// Observe compares with the catalog as it is now. now must come from one clock
// that never jumps, as time.Now with its monotonic reading does.
//
// A server is lost when its lease has ended, which etcd declares a full lease
// time after the last renewal: so it has stopped its guests by then (guard).
//
// Nobody is lost while every lease is young: then the whole cluster has just
// come back, from a power cut or a lost majority, and the others get the time
// of two leases to arrive before their machines are moved. The same time is
// given to a server that has just joined. To an observer that has just begun
// all are young.
func (o Observation) Observe(st *catalog.State, now time.Time) Observation {
	next := Observation{
		Lost:        map[string]time.Time{},
		servers:     make(map[string]sighting, st.Servers.Len()),
		leases:      make(map[string]sighting, st.Leases.Len()),
		checkpoints: map[string]sighting{},
	}
	settled := false
	for id, l := range st.Leases.All() {
		next.leases[id] = saw(o.leases, id, l.GetRevision(), now)
		settled = settled || !young(next.leases[id], st, now)
	}
	for id := range st.Servers.All() {
		next.servers[id] = saw(o.servers, id, 0, now)
		if placement.Alive(st, id) || !settled || young(next.servers[id], st, now) {
			continue
		}
		next.Lost[id] = now
		if since, known := o.Lost[id]; known {
			next.Lost[id] = since
		}
	}
	for id, c := range st.Checkpoints.All() {
		next.checkpoints[id] = saw(o.checkpoints, id, int64(c.GetState()), now)
	}
	return next
}

// saw is the sighting of a record that is here now.
func saw(before map[string]sighting, id string, version int64, now time.Time) sighting {
	if s, known := before[id]; known && s.version == version {
		return s
	}
	return sighting{version: version, at: now}
}

func young(s sighting, st *catalog.State, now time.Time) bool {
	return now.Sub(s.at) < 2*leaseTime(st)
}

// checkpointIs is for how long the observer has seen a checkpoint in its state.
func (o Observation) checkpointIs(c *argonv1.Checkpoint, now time.Time) time.Duration {
	s, known := o.checkpoints[c.GetMeta().GetId()]
	if !known {
		return 0
	}
	return now.Sub(s.at)
}

// observeEvery is how often an observer looks that does not lead.
const observeEvery = time.Second

// Observer keeps an Observation up to date. Each server has one, whether it
// leads or not: a new leader that had just begun to look would wait for the
// time of two leases before it took anybody for lost, and the old one may have
// gone with the server whose machines are to be moved. Safe for concurrent use.
type Observer struct {
	view *catalog.View
	feed *catalog.Feed
	now  func() time.Time

	mu   sync.Mutex
	seen Observation
	at   time.Time // of seen
	// changes are those since the leader looked last.
	changes catalog.Changes
}

// NewObserver makes one that has seen nothing. now is as for Observe.
func NewObserver(view *catalog.View, now func() time.Time) *Observer {
	return &Observer{view: view, feed: view.Feed(), now: now}
}

// Run looks until ctx ends, whose error it returns. A server that holds only its part
// of the catalog can't lead, does not look, and forgets: what it saw last may be long
// over when it looks again.
func (o *Observer) Run(ctx context.Context) error {
	tick := time.NewTicker(observeEvery)
	defer tick.Stop()
	for {
		if st := o.view.State(); st != nil {
			if st.Of == "" {
				o.Look()
			} else {
				o.forget()
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// Look looks once, in between.
func (o *Observer) Look() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.look()
}

// Lost is that of the last Observation. It must not be changed.
func (o *Observer) Lost() map[string]time.Time {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.seen.Lost
}

func (o *Observer) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.seen = Observation{}
}

// sight is what there is to plan from.
type sight struct {
	st *catalog.State // nil before the first was read
	// changes are those since the sight before.
	changes catalog.Changes
	now     time.Time
	seen    Observation
}

// take is for the leader, who is the only one to call it.
func (o *Observer) take() sight {
	o.mu.Lock()
	defer o.mu.Unlock()
	st, now := o.look()
	s := sight{st: st, changes: o.changes, now: now, seen: o.seen}
	if st != nil {
		o.changes = catalog.Changes{}
	}
	return s
}

// look needs mu. Leases and the like are gone through when one of them has changed, and
// now and then for the time that passes.
func (o *Observer) look() (*catalog.State, time.Time) {
	st, changes := o.feed.Take()
	now := o.now()
	if st != nil && (o.seen.changedBy(st, changes) || now.Sub(o.at) >= observeEvery) {
		o.seen, o.at = o.seen.Observe(st, now), now
	}
	o.changes.Add(changes)
	return st, now
}

// changedBy reports whether any of the changes that led to st shows in an Observation. Of a server's
// record only shows whether there is one.
func (o Observation) changedBy(st *catalog.State, c catalog.Changes) bool {
	for r := range c.Refs {
		if _, seen := o.servers[r.ID]; r.Kind == catalog.KindServer && seen != st.Servers.Has(r.ID) {
			return true
		}
	}
	return c.Any(catalog.KindLease, catalog.KindCheckpoint, catalog.KindCluster)
}
