package controller

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/tidwall/btree"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
)

// workQueue decides which records each plan covers. It contains no planning rules.
type workQueue struct {
	// last is the catalog state of the previous controller pass, and lastTime is the time of that
	// pass. The "missing" field holds the servers that were lost at that time.
	last     *catalog.State
	lastTime time.Time
	missing  map[string]time.Time

	// backlog holds the records that have yet to be planned while the planner works through the
	// whole catalog. Each pass takes at most q.slice records from the backlog, or all of them if
	// q.slice is 0. The work is split up because it takes seconds in a large cluster, and must not
	// delay the failover of a lost server's machines.
	backlog []catalog.Ref
	slice   int

	waiting map[catalog.Ref]struct{}
	times   *btree.BTreeG[replanTimer]
	cron    cronClock
}

// replanTimer pairs a record with the time at which the controller must plan that record again.
type replanTimer struct {
	at     time.Time
	record catalog.Ref
}

func (a replanTimer) before(b replanTimer) bool {
	return cmp.Or(a.at.Compare(b.at), cmp.Compare(a.record.Kind, b.record.Kind), cmp.Compare(a.record.ID, b.record.ID)) < 0
}

func newWorkQueue() *workQueue {
	return &workQueue{waiting: map[catalog.Ref]struct{}{}, times: btree.NewBTreeG(replanTimer.before)}
}

// add queues a record for the next plan.
func (q *workQueue) add(r catalog.Ref) { q.waiting[r] = struct{}{} }

// addAt queues a record for the first plan at or after t.
func (q *workQueue) addAt(r catalog.Ref, t time.Time) { q.times.Set(replanTimer{t, r}) }

// advance saves the inputs of the current controller pass. workQueue.next later compares against
// them to find what has changed.
func (q *workQueue) advance(st *catalog.State, now time.Time, seen Observation) {
	q.last, q.lastTime, q.missing = st, now, seen.Lost
}

// next returns the records that the next plan must cover, and removes them from the queue.
func (q *workQueue) next(st *catalog.State, changes catalog.Changes, now time.Time, seen Observation) todo {
	t := todoOf()
	_, settings := changes.Refs[catalog.Ref{Kind: catalog.KindCluster}]
	// Detect a jump of the wall clock, which changes which records are due.
	set := now.Round(0).Sub(q.lastTime.Round(0)) - now.Sub(q.lastTime)
	stepped := q.cron.advance(now, set)
	if t.reset = q.last == nil || changes.All || settings || stepped; t.reset {
		waiting := slices.Collect(maps.Keys(q.waiting))
		clear(q.waiting)
		q.times.Clear()
		q.backlog = nil
		if t.all = q.slice == 0 || st.Machines.Len()+st.Volumes.Len() <= q.slice; t.all {
			return t
		}
		q.backlog, q.missing, changes = append(waiting, everything(st)...), nil, catalog.Changes{}
	}
	n := min(q.slice, len(q.backlog))
	for _, r := range q.backlog[:n] {
		t.add(r.Kind, r.ID)
	}
	if q.backlog = q.backlog[n:]; len(q.backlog) == 0 {
		q.backlog = nil
	}
	// Queue the records that depend on each changed record. Look for them in the previous catalog
	// state too, because a record that no longer refers to the changed record may have been waiting
	// for it.
	for r := range changes.Refs {
		was, is := q.last.Servers.Get(r.ID), st.Servers.Get(r.ID)
		if r.Kind == catalog.KindServer && was != is && catalog.OnlyLoad(was, is) {
			continue // Only the load changed, and records that wait for capacity are replanned in every pass anyway.
		}
		if r.Kind == catalog.KindProject && proto.Equal(q.last.Projects.Get(r.ID).GetSpec(), st.Projects.Get(r.ID).GetSpec()) {
			continue // Admission rewrites the record to serialize the use of the quota.
		}
		// Skip the previous catalog state if the changed record is a lease. Any record that has
		// moved off the lease's server has changed too, and is therefore queued anyway.
		if r.Kind != catalog.KindLease {
			t.changed(q.last, r)
		}
		t.changed(st, r)
	}
	for id := range seen.Lost {
		if _, before := q.missing[id]; !before {
			t.server(st, id)
		}
	}
	for id := range q.missing {
		if _, still := seen.Lost[id]; !still {
			t.server(st, id)
		}
	}
	for r := range q.waiting {
		t.add(r.Kind, r.ID)
	}
	clear(q.waiting)
	for next, ok := q.times.Min(); ok && !next.at.After(now); next, ok = q.times.Min() {
		q.times.PopMin()
		t.add(next.record.Kind, next.record.ID)
	}
	return t
}
