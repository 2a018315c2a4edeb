package controller

import (
	"maps"
	"slices"
	"time"

	"github.com/tidwall/btree"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Planner incrementally computes the changes that the leader should make to the catalog. It
// performs no I/O and never modifies a state's records. It is not safe for concurrent use.
//
// Its work is proportional to what has changed. A record is replanned:
//   - when it changes, or when a record that it references or is referenced by changes (see
//     todo.go);
//   - in every plan while it waits for a condition that is not tied to one record, such as free
//     capacity on any server (see Planner.wait);
//   - when a deadline that affects it is reached (see Planner.at);
//   - when an action planned for it was not applied (see Planner.Failed).
//
// A planning rule with any other dependency must declare it in one of these ways.
// TestIncrementalPlansMissNothing and the periodic checks in Run detect omissions.
type Planner struct {
	// base is the state that the current plan began with.
	base *catalog.State
	// These fields describe the controller pass in progress: the record that is being planned, the
	// inputs, and the actions so far. The catalog state st already includes the effects of those
	// actions. Capacity that one placement takes is therefore unavailable to the next.
	subject catalog.Ref
	now     time.Time
	seen    Observation
	st      *catalog.State
	actions []Action
	assumed assumptions
	// scrubbing is true while a volume is being scrubbed. Other volumes wait in scrubQueue.
	scrubbing bool
	// batch is the work on the instances of the current app.
	batch  batch
	budget budget

	// guard isolates the records from each other. It may be nil.
	guard *quarantine.Guard
	// tainted is true after a panic, which may have left st and the ledger half changed.
	tainted bool
	// panicked holds the subjects whose planning has panicked since Plan was called.
	panicked map[catalog.Ref]bool

	queue *workQueue
	// ledger tracks the capacity that is used on each server in the catalog state st. The planner
	// must go through the ledger to change the machines, volumes and images in st.
	ledger *placement.Ledger
	// reportedLost holds the servers for which a server-lost event has been emitted.
	reportedLost map[string]bool
	// instanceProblems holds batch.problems for the apps whose last pass was incomplete, by app ID.
	instanceProblems map[string]map[uint32]string

	// driverOf returns the driver of a volume's store.
	driverOf func(*catalogv1.Volume) driver.Driver

	balancer   balancer
	evacuation evacuation

	// scrubQueue holds the volumes that are waiting to be scrubbed, one at a time.
	scrubQueue btree.Set[string]
}

// NewPlanner returns a Planner whose first plan covers the whole catalog.
func NewPlanner() *Planner {
	return &Planner{
		driverOf: driver.For, queue: newWorkQueue(),
		reportedLost: map[string]bool{}, instanceProblems: map[string]map[uint32]string{},
	}
}

// Plan returns the actions to take now. The "changes" argument lists the catalog changes since the
// previous call. The "seen" argument must be an Observation of st.
func (p *Planner) Plan(st *catalog.State, changes catalog.Changes, now time.Time, seen Observation) []Action {
	p.panicked = map[catalog.Ref]bool{}
	for {
		// After a panic, start again from the catalog, without the records that have failed.
		changes.All = changes.All || p.tainted
		p.tainted = false
		p.plan(st, changes, now, seen)
		if !p.tainted {
			return p.actions
		}
	}
}

func (p *Planner) plan(st *catalog.State, changes catalog.Changes, now time.Time, seen Observation) {
	todo := p.queue.next(st, changes, now, seen)
	p.now, p.seen, p.actions, p.assumed = now, seen, nil, assumptions{}
	p.base, p.st = st, st.Clone()
	if todo.reset {
		p.scrubQueue.Clear()
		p.ledger = placement.NewLedger(p.st)
		p.ledger.Settle() // do this expensive step now rather than during a failover
	} else {
		p.ledger.Follow(p.st, maps.Keys(placement.Touched(p.queue.last, st, changes)))
	}
	p.queue.advance(st, now, seen)
	p.budget.beginPass()
	p.scrubbing = p.anyScrubReady(st)
	each(p, todo, catalog.KindServer, &st.Servers, p.server)
	each(p, todo, catalog.KindApp, &st.Apps, func(app *catalogv1.App) { p.withinBudget(app, func() { p.app(app) }) })
	each(p, todo, catalog.KindMachine, &st.Machines, p.machine)
	each(p, todo, catalog.KindCheckpoint, &st.Checkpoints, p.checkpoint)
	each(p, todo, catalog.KindMachine, &p.st.Machines, p.schedule)
	each(p, todo, catalog.KindVolume, &st.Volumes, p.volume)
	each(p, todo, catalog.KindVolume, &st.VolumeStatus, p.status)
	each(p, todo, catalog.KindUsage, &st.Usage, p.usage)
	each(p, todo, catalog.KindImage, &st.Images, p.image)
	p.floatingIPs(st)
	for !p.scrubbing && p.scrubQueue.Len() > 0 {
		next, _ := p.scrubQueue.PopMin()
		each(p, todoOf(catalog.Ref{Kind: catalog.KindVolume, ID: next}), catalog.KindVolume, &st.Volumes, p.volume)
	}
}

// about calls plan to plan one subject, unless the subject is quarantined.
func (p *Planner) about(subject catalog.Ref, plan func()) {
	p.subject = subject
	outcome := quarantine.Skipped
	if !p.panicked[subject] {
		outcome = p.guard.Do(p.queue.last, subject, plan)
	}
	p.assumed.current = nil
	switch outcome {
	case quarantine.Skipped:
		p.wait()
	case quarantine.Failed:
		p.panicked[subject], p.tainted = true, true
	}
}

// each calls the "plan" function for every pending record of one kind, in ID order. Machines are
// ordered by priority first, and apps by how long they have been deferred.
func each[T any](p *Planner, todo todo, kind string, records *catalog.Records[T], plan func(T)) {
	ids := slices.Sorted(maps.Keys(todo.records[kind]))
	if todo.all {
		ids = ids[:0]
		for id := range records.All() { // collect the IDs first, because plan modifies records
			ids = append(ids, id)
		}
	}
	switch kind {
	case catalog.KindMachine:
		p.byPriority(ids)
	case catalog.KindApp:
		p.budget.byWaitingTime(ids)
	}
	for _, id := range ids {
		if records.Has(id) {
			p.about(catalog.Ref{Kind: kind, ID: id}, func() { plan(records.Get(id)) })
		}
	}
}

func (p *Planner) act(a Action) {
	p.dropExcludedTargets(a.Put)
	a.base = p.base
	a.subject, a.lostServers = p.subject, p.assumed.of(a)
	p.actions = append(p.actions, a)
}

// wait queues the record that is being planned for the controller's next pass, even if nothing
// changes in the catalog.
func (p *Planner) wait() { p.queue.add(p.subject) }

// at queues the record that is being planned, so that it is planned again at time t.
func (p *Planner) at(t time.Time) { p.queue.addAt(p.subject, t) }

// caughtUp reports whether the last plan has left no work to a later pass for lack of time.
func (p *Planner) caughtUp() bool { return len(p.queue.backlog) == 0 && len(p.budget.deferred) == 0 }

// Done records that an action of the last plan was applied.
func (p *Planner) Done(a Action) {
	if a.subject.Kind == catalog.KindServer {
		p.reportedLost[a.subject.ID] = p.appearsLost(a.subject.ID)
	}
}

// Failed records that actions of the last plan were not applied, and requeues their records.
func (p *Planner) Failed(actions ...Action) {
	for _, a := range actions {
		p.queue.add(a.subject)
	}
}

// anyScrubReady reports whether a scrub is in progress or ready to start.
func (p *Planner) anyScrubReady(st *catalog.State) bool {
	for v := range st.VolumesToScrub() {
		if scrubbable(p.driverOf(v), st, v) {
			return true
		}
	}
	return false
}
