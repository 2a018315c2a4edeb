package controller

import (
	"context"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Observation records what one server has seen in the catalog, and when it saw it according to its
// own clock. The controller decides whether a server is lost from the Observation alone. It ignores
// the timestamps in records, because they come from other hosts' clocks, which may be wrong or may
// jump at any time. An Observation is immutable; Observe returns the next one.
type Observation struct {
	// Lost maps each lost server to the time at which this observer noticed the loss. A server
	// without a lease is not listed while it is within a grace period; see Observe.
	Lost map[string]time.Time

	// servers and leases are keyed by server ID, and checkpoints by checkpoint ID.
	servers, leases, checkpoints map[string]sighting
	// statuses is keyed by machine ID. It holds only the instances that are subject to a deadline.
	statuses map[string]sighting
	// absent holds the servers that have no lease, by ID.
	absent map[string]absence
	// returned holds the time at which each server ended an absence, for one grace period.
	returned map[string]time.Time
	grace    grace
	// late lists the servers whose leases are about to expire.
	late []string
}

// sighting records when the current version of a record was first seen.
type sighting struct {
	// version identifies the record's version. What counts as a new version depends on the kind of
	// record.
	version int64
	at      time.Time
}

// Observe returns the observation that follows from the current catalog state. The now argument
// must come from a single monotonic clock, such as time.Now.
//
// A server is lost when its lease has expired. etcd expires a lease one full TTL after its last
// renewal, so the server's supervisor has frozen its guests by then.
//
// No server is declared lost while all existing leases are new, because that means that the whole
// cluster has just recovered from a power failure or a loss of quorum. The missing servers then get
// two lease periods to return before their machines are moved. A server that has just joined gets
// the same grace period. A newly started observer treats every lease as new. The other grace
// periods are described in grace.go.
func (o Observation) Observe(st *catalog.State, now time.Time) Observation {
	return o.observe(st, now, signals{})
}

// observe is like Observe, but also considers the signals that are not in the catalog.
func (o Observation) observe(st *catalog.State, now time.Time, sig signals) Observation {
	next := Observation{
		Lost:        map[string]time.Time{},
		servers:     make(map[string]sighting, st.Servers.Len()),
		leases:      make(map[string]sighting, st.Leases.Len()),
		checkpoints: map[string]sighting{},
		statuses:    map[string]sighting{},
		absent:      map[string]absence{},
		returned:    map[string]time.Time{},
		late:        sig.late,
	}
	settled := false
	for id, l := range st.Leases.All() {
		next.leases[id] = updateSighting(o.leases, id, l.GetRevision(), now)
		if _, was := o.absent[id]; was {
			next.returned[id] = now
		} else if at, known := o.returned[id]; known && now.Sub(at) < GracePeriod(st) {
			next.returned[id] = at
		}
		settled = settled || !isRecent(next.leases[id], st, now)
	}
	for id := range st.Servers.All() {
		next.servers[id] = updateSighting(o.servers, id, 0, now)
		if !placement.Alive(st, id) {
			next.absent[id] = o.absenceOf(id, now)
		}
	}
	next.grace = o.nextGrace(next, st, now, sig)
	for id, a := range next.absent {
		_, wasLost := o.Lost[id]
		answering := sig.answering[id] && !wasLost
		mayReturn := !settled || isRecent(next.servers[id], st, now) || next.grace.covers(a, answering, GracePeriod(st), now)
		if mayReturn && (id != sig.failedLeader || answering) {
			continue
		}
		next.Lost[id] = now
		if since, known := o.Lost[id]; known {
			next.Lost[id] = since
		}
	}
	for id, c := range st.Checkpoints.All() {
		next.checkpoints[id] = updateSighting(o.checkpoints, id, int64(c.GetState()), now)
	}
	for id, app := range st.Apps.All() {
		if !app.GetUpdating() && app.GetSpec().GetJob().GetTimeLimit().AsDuration() == 0 {
			continue
		}
		for m := range st.InstancesOf(id) {
			next.statuses[m.GetMeta().GetId()] = updateSighting(o.statuses, m.GetMeta().GetId(), statusVersion(m), now)
		}
	}
	return next
}

// updateSighting returns the time at which the given version of a record was first seen, together
// with that version. The record must currently exist.
func updateSighting(before map[string]sighting, id string, version int64, now time.Time) sighting {
	if s, known := before[id]; known && s.version == version {
		return s
	}
	return sighting{version: version, at: now}
}

func isRecent(s sighting, st *catalog.State, now time.Time) bool {
	return now.Sub(s.at) < 2*leaseTime(st)
}

// checkpointStateAge returns how long the observer has seen a checkpoint in its current state.
func (o Observation) checkpointStateAge(c *catalogv1.Checkpoint, now time.Time) time.Duration {
	s, known := o.checkpoints[c.GetMeta().GetId()]
	if !known {
		return 0
	}
	return now.Sub(s.at)
}

// statusAge returns how long the observer has seen an instance in its current status. It is 0 unless
// the instance's app is being updated or is a job with a time limit. It counts again after an outage,
// during which the instance may have been frozen and could not report.
func (o Observation) statusAge(m *catalogv1.Machine, now time.Time) time.Duration {
	s, known := o.statuses[m.GetMeta().GetId()]
	if !known || s.version != statusVersion(m) {
		return 0
	}
	return now.Sub(later(s.at, o.lastOutage(m.GetAssignment().GetServerId())))
}

// lastOutage returns the end of the latest outage that may have affected a server: a lapse of the
// observer's lease, or the restart or absence that preceded the server's own lease.
func (o Observation) lastOutage(serverID string) time.Time {
	return later(o.grace.outageEnd, o.leases[serverID].at)
}

// statusVersion changes with an instance's state, and also when the instance gets a new revision.
func statusVersion(m *catalogv1.Machine) int64 {
	return m.GetStatus().GetSince().AsTime().UnixNano() + int64(m.GetInstanceOf().GetRevision())
}

// observeInterval is how often a server that is not the leader updates its Observation of which
// servers are lost.
const observeInterval = time.Second

// Observer keeps an Observation up to date. It is safe for concurrent use.
//
// Every server runs an Observer, even if it is not the leader. Otherwise a new leader would have to
// observe for two lease periods before it could declare a server lost. That would delay failover
// whenever the failed server was itself the previous leader.
type Observer struct {
	view *catalog.View
	feed *catalog.Feed
	now  func() time.Time
	// liveness has only nil functions unless With was called.
	liveness Liveness
	probes   prober

	mu   sync.Mutex
	seen Observation
	at   time.Time // when seen was computed
	// changes accumulates the catalog changes since the leader's last call to take.
	changes catalog.Changes
}

// NewObserver returns an Observer with an empty observation. The "now" function must read a
// monotonic clock, as Observe requires.
func NewObserver(view *catalog.View, now func() time.Time) *Observer {
	return &Observer{view: view, feed: view.Feed(), now: now}
}

// With gives the Observer its sources of information outside the catalog. Call it before Run.
func (o *Observer) With(l Liveness) *Observer {
	o.liveness = l
	return o
}

// Run observes the catalog until ctx is done, and returns ctx.Err(). Observing pauses while the
// server has only a partial view, because such a server cannot become the leader. Run then also
// discards the current Observation, which could be long out of date when observing resumes.
func (o *Observer) Run(ctx context.Context) error {
	var probing sync.WaitGroup
	defer probing.Wait()
	if o.liveness.Late != nil {
		probing.Go(func() { o.probeLateServers(ctx) })
	}
	tick := time.NewTicker(observeInterval)
	defer tick.Stop()
	for {
		if st := o.view.State(); st != nil {
			if st.ScopeServerID == "" {
				o.Refresh()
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

// Refresh updates the observation once, outside the regular interval.
func (o *Observer) Refresh() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.refreshLocked()
}

// Lost returns the Lost map of the latest Observation. The caller must not modify it.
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

// planInput is a consistent snapshot of the inputs to a plan.
type planInput struct {
	st *catalog.State // nil until the catalog is first read
	// changes holds the changes since the previous snapshot.
	changes catalog.Changes
	now     time.Time
	seen    Observation
}

// take returns the input for the next plan. Only the leader calls it.
func (o *Observer) take() planInput {
	o.mu.Lock()
	defer o.mu.Unlock()
	st, now := o.refreshLocked()
	s := planInput{st: st, changes: o.changes, now: now, seen: o.seen}
	if st != nil {
		o.changes = catalog.Changes{}
	}
	return s
}

// refreshLocked recomputes the Observation if a relevant record has changed. It also recomputes it
// periodically, to account for elapsed time. The caller must hold mu.
func (o *Observer) refreshLocked() (*catalog.State, time.Time) {
	st, changes := o.feed.Take()
	now := o.now()
	if st != nil && (o.seen.changedBy(st, changes) || now.Sub(o.at) >= observeInterval) {
		o.seen, o.at = o.seen.observe(st, now, o.signals(st, now)), now
	}
	o.changes.Add(changes)
	return st, now
}

// changedBy reports whether any change in c affects an Observation. st is the catalog state after
// those changes. For server records, only creation and deletion matter.
func (o Observation) changedBy(st *catalog.State, c catalog.Changes) bool {
	for r := range c.Refs {
		if _, seen := o.servers[r.ID]; r.Kind == catalog.KindServer && seen != st.Servers.Has(r.ID) {
			return true
		}
	}
	return c.Any(catalog.KindLease, catalog.KindCheckpoint, catalog.KindCluster)
}
