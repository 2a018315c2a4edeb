package controller

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/tidwall/btree"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// Planner says what a leader should change in the catalog, from one edition of it to
// the next. It does no I/O, and writes to no record of a state. Not safe for concurrent
// use.
//
// Its work is in proportion to what has changed. A record is planned again
//   - when it has changed, or one that it depends on by a link (todo.go);
//   - with every plan while it waits for what no link leads to, such as room on any
//     server (wait);
//   - when a time has come that matters to it (at);
//   - when what was planned for it was not carried out (Failed).
//
// A rule that depends on anything else has to say so in one of these ways. Who forgets
// it is found out by TestPlansOfChangesMissNothing, and by the checks that Run makes.
type Planner struct {
	// What is being planned: for which record, from what, and the changes so far. st
	// shows each of them as made already: what is placed first is no longer free for
	// the next.
	subject catalog.Ref
	now     time.Time
	seen    Observation
	st      *catalog.State
	actions []Action
	// scrubbing: a volume is being scrubbed; the next one waits for its turn.
	scrubbing bool

	// last is what the plan before was made from, and missing who was lost then.
	last    *catalog.State
	missing map[string]time.Time
	// ledger is of st, and changes its machines, volumes and images.
	ledger *placement.Ledger
	// told are the servers that the cluster was told are lost.
	told map[string]bool

	balancer   balancer
	evacuation evacuation

	// backlog is what is still to be planned anew, slice records with each plan; 0: all at once. All of a
	// large cluster takes seconds, which the machines of a lost server must not wait for.
	backlog []catalog.Ref
	slice   int

	waiting map[catalog.Ref]struct{}
	times   *btree.BTreeG[appointment]
	// turns are the volumes that are to be scrubbed, one after the other.
	turns btree.Set[string]
}

// appointment is when a record is to be planned again.
type appointment struct {
	at     time.Time
	record catalog.Ref
}

func (a appointment) before(b appointment) bool {
	return cmp.Or(a.at.Compare(b.at), cmp.Compare(a.record.Kind, b.record.Kind), cmp.Compare(a.record.ID, b.record.ID)) < 0
}

// NewPlanner makes one whose first plan looks at everything.
func NewPlanner() *Planner {
	return &Planner{told: map[string]bool{}, waiting: map[catalog.Ref]struct{}{}, times: btree.NewBTreeG(appointment.before)}
}

// Plan says what should change now. changes are those since the state that the plan
// before was made from; seen must have been made of st.
func (p *Planner) Plan(st *catalog.State, changes catalog.Changes, now time.Time, seen Observation) []Action {
	todo := p.todo(st, changes, now, seen)
	p.now, p.seen, p.actions = now, seen, nil
	p.st = st.Clone()
	if todo.anew {
		p.ledger = placement.NewLedger(p.st)
		p.ledger.Settle() // now, and not when a server is lost
	} else {
		p.ledger.Follow(p.st, maps.Keys(placement.Touched(p.last, st, changes)))
	}
	p.last, p.missing = st, seen.Lost
	p.scrubbing = scrubbing(st)
	each(p, todo, catalog.KindServer, &st.Servers, p.server)
	each(p, todo, catalog.KindApp, &st.Apps, p.app)
	each(p, todo, catalog.KindMachine, &st.Machines, p.machine)
	each(p, todo, catalog.KindCheckpoint, &st.Checkpoints, p.checkpoint)
	each(p, todo, catalog.KindMachine, &p.st.Machines, p.schedule)
	each(p, todo, catalog.KindVolume, &st.Volumes, p.volume)
	each(p, todo, catalog.KindVolume, &st.VolumeStatus, p.status)
	each(p, todo, catalog.KindUsage, &st.Usage, p.usage)
	each(p, todo, catalog.KindImage, &st.Images, p.image)
	for !p.scrubbing && p.turns.Len() > 0 {
		next, _ := p.turns.PopMin()
		each(p, todoOf(catalog.Ref{Kind: catalog.KindVolume, ID: next}), catalog.KindVolume, &st.Volumes, p.volume)
	}
	return p.actions
}

// each plans for the records of a kind that there is something to do for, in the order
// of their ids, and of machines' priorities first.
func each[T any](p *Planner, todo todo, kind string, records *catalog.Records[T], plan func(T)) {
	ids := slices.Sorted(maps.Keys(todo.records[kind]))
	if todo.all {
		ids = ids[:0]
		for id := range records.All() { // plan changes them
			ids = append(ids, id)
		}
	}
	if kind == catalog.KindMachine {
		p.byPriority(ids)
	}
	for _, id := range ids {
		if records.Has(id) {
			p.subject = catalog.Ref{Kind: kind, ID: id}
			plan(records.Get(id))
		}
	}
}

// Plan says what should change in the whole catalog, without knowing what was planned
// before. told are the servers that the cluster was told are lost.
func Plan(st *catalog.State, now time.Time, seen Observation, told map[string]bool) []Action {
	p := NewPlanner()
	p.told = told
	return p.Plan(st, catalog.Changes{All: true}, now, seen)
}

func (p *Planner) act(a Action) {
	a.subject = p.subject
	p.actions = append(p.actions, a)
}

// wait has the record planned again with the next plan, whatever has changed.
func (p *Planner) wait() { p.waiting[p.subject] = struct{}{} }

// at has the record planned again at an instant.
func (p *Planner) at(t time.Time) { p.times.Set(appointment{t, p.subject}) }

// Done says that an action of the last plan was carried out.
func (p *Planner) Done(a Action) {
	if a.subject.Kind == catalog.KindServer {
		p.told[a.subject.ID] = p.lost(a.subject.ID)
	}
}

// Failed says that actions of the last plan were not carried out: what they were for is
// planned again.
func (p *Planner) Failed(actions ...Action) {
	for _, a := range actions {
		p.waiting[a.subject] = struct{}{}
	}
}

// scrubbing reports whether a scrub is under way, or can begin.
func scrubbing(st *catalog.State) bool {
	for v := range st.VolumesToScrub() {
		if scrubable(st, v) {
			return true
		}
	}
	return false
}
