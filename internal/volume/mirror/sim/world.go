package sim

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// Options configures a run. The same options always produce the same run.
type Options struct {
	Seed uint64
	// Length is the simulated time during which faults are injected. The default is 20 s.
	Length time.Duration
	// Break disables protocol rules in the primary, and Hooks disables them in the replicas.
	Break mirror.Breakage
	Hooks replica.Hooks
	// BreakLate injects a bug: a replica that is created while the volume is in use claims to be a
	// former member of the in-sync set.
	BreakLate bool
	// Promises makes primaries request promises.
	Promises bool
	// Corruption makes disks return wrong data. Reads may then fail, but must not return that data.
	Corruption bool
	// Restores makes the catalog return to earlier states.
	Restores bool
	// Trace enables a human-readable event trace.
	Trace bool
}

// Result is the outcome of a run.
type Result struct {
	// Violation is the checker's finding, or nil if all guarantees held.
	Violation error
	Trace     []string
	// These fields count completed operations, attachments and injected faults.
	Operations, Attachments, Faults int
	// Whole and Partial count full and incremental resyncs.
	Whole, Partial int
	// These fields count completed operations of each kind. Late counts the replicas that were
	// created from the base image while the volume was in use.
	Snapshots, Rollbacks, Grown, Scrubs, Retired, Flattened, Late, Restores int
	// Promises counts the requests for promises that every replica granted.
	Promises int
	// Corruptions counts the damaged pages, and Unreadable the reads that failed because of them.
	Corruptions, Unreadable int
	// Shed counts the replicas that were dropped from the in-sync set for being slow.
	Shed int
	// DiskOnlyFailures counts the replicas that left the in-sync set because their disk died, while
	// the server and the server's other disk kept working.
	DiskOnlyFailures int
}

// world holds the entire simulation state. It uses one goroutine, one clock and one random source.
type world struct {
	opts  Options
	rng   *rand.Rand
	now   time.Duration
	queue eventQueue
	seq   int

	servers   []*server
	cut       map[[2]int]bool // partitioned links, as (from, to)
	catalog   *catalog
	primaries []*primary
	current   *primary
	quiet     bool // fault injection has stopped
	// The kept field holds the expected contents of the requested snapshots. The consistency
	// checker models a rollback as a series of writes. While a rollback is in progress, the
	// rollback field holds the IDs of those writes.
	kept     map[uint32]*savedSnapshot
	rollback []opID
	// backups holds earlier records. needsPromotion is set if only an operator can end the volume's recovery.
	backups        []*catalogv1.Volume
	needsPromotion bool
	// retireReplicas enables occasional replica retirement.
	retireReplicas bool
	// twoDisks puts the first two replicas on two disks of one server.
	twoDisks bool
	// eagerShedding makes primaries treat a slightly delayed replica as slow.
	eagerShedding bool
	// The based field is true if the volume has a base image.
	based bool
	// late is the ID of the replica that is created from the image while the volume is already in
	// use, or 0 for none.
	late uint32
	// corruptionInjected is true if silent corruption has been injected.
	corruptionInjected bool
	// If the uncompacted field is true, servers do not reclaim the space of deleted snapshots.
	uncompacted bool
	// think is the client's maximum pause between requests. With a long pause, few regions are
	// written in each generation.
	think time.Duration

	checker   *Checker
	values    value
	violation error
	stats     Result
}

type event struct {
	at  time.Duration
	seq int
	do  func()
}

type eventQueue []event

func (q eventQueue) Len() int { return len(q) }
func (q eventQueue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].seq < q[j].seq
}
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(x any)   { *q = append(*q, x.(event)) }
func (q *eventQueue) Pop() any {
	old := *q
	e := old[len(old)-1]
	*q = old[:len(old)-1]
	return e
}

// after schedules do to run after d.
func (w *world) after(d time.Duration, do func()) {
	w.seq++
	heap.Push(&w.queue, event{at: w.now + d, seq: w.seq, do: do})
}

// between returns a random duration in [lo, hi).
func (w *world) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(w.rng.Int64N(int64(hi-lo)))
}

func (w *world) chance(p float64) bool { return w.rng.Float64() < p }

// run processes events until the given time or until stop returns true.
func (w *world) run(until time.Duration, stop func() bool) {
	for w.violation == nil && len(w.queue) > 0 && w.queue[0].at <= until && !stop() {
		e := heap.Pop(&w.queue).(event)
		w.now = e.at
		e.do()
	}
	if w.now < until && !stop() {
		w.now = until
	}
}

func (w *world) trace(format string, args ...any) {
	if w.opts.Trace {
		w.stats.Trace = append(w.stats.Trace, fmt.Sprintf("%10s ", w.now.Round(time.Microsecond))+fmt.Sprintf(format, args...))
	}
}

func (w *world) fail(format string, args ...any) {
	if w.violation == nil {
		w.violation = fmt.Errorf(format, args...)
		w.trace("VIOLATION %v", w.violation)
	}
}

// delay returns a random message latency.
func (w *world) delay() time.Duration {
	if w.chance(0.02) {
		return w.between(time.Millisecond, 300*time.Millisecond)
	}
	return w.between(20*time.Microsecond, 2*time.Millisecond)
}

// reachable reports whether messages can travel from one server to another.
func (w *world) reachable(from, to int) bool {
	l := w.link(from, to)
	return l[0] == l[1] || !w.cut[l]
}

// link returns the network link between the servers of two disks.
func (w *world) link(from, to int) [2]int {
	l := [2]int{from, to}
	for i := range l {
		if w.twoDisks && l[i] == 2 {
			l[i] = 1
		}
	}
	return l
}

// catalog simulates the cluster's record of the volume. It is linearizable, but sometimes slow or
// unavailable.
type catalog struct {
	w           *world
	volume      *catalogv1.Volume
	revision    int64
	unavailable bool
}

const catalogPause = 200 * time.Millisecond

// update changes the volume's record with the semantics of mirror.Catalog: it retries until the
// outcome is known, or until the alive callback returns false. The simulation may lose a response
// after the change has been committed.
func (c *catalog) update(alive func() bool, change func(*catalogv1.Volume) error, then func(*catalogv1.Volume, error)) {
	w := c.w
	w.after(w.between(time.Millisecond, 30*time.Millisecond), func() {
		if !alive() {
			return
		}
		if c.unavailable {
			w.after(catalogPause, func() { c.update(alive, change, then) })
			return
		}
		v := proto.CloneOf(c.volume)
		err := change(v)
		if err == nil {
			c.commit(v)
		}
		if w.chance(0.1) {
			w.after(catalogPause, func() { c.update(alive, change, then) })
			return
		}
		w.after(w.delay(), func() {
			if alive() {
				then(proto.CloneOf(v), err)
			}
		})
	})
}

// get reads the record.
func (c *catalog) get(alive func() bool, then func(*catalogv1.Volume)) {
	c.update(alive, func(*catalogv1.Volume) error { return errReadOnly }, func(_ *catalogv1.Volume, _ error) {
		then(proto.CloneOf(c.volume))
	})
}

// alter changes the record immediately, as a writer other than the primary would.
func (c *catalog) alter(change func(*catalogv1.Volume)) {
	v := proto.CloneOf(c.volume)
	change(v)
	c.commit(v)
}

var errReadOnly = fmt.Errorf("read only")

// commit makes v the current record and notifies the primaries after a random delay.
func (c *catalog) commit(v *catalogv1.Volume) {
	c.revision++
	v.Meta.Revision = c.revision
	before := c.volume
	c.w.noteRejoined(before, v)
	c.w.countDiskOnlyFailures(before, v)
	c.volume = v
	c.w.onVolumeChange(before, v)
	for _, s := range c.w.servers {
		c.w.after(c.w.between(time.Millisecond, 500*time.Millisecond), func() { s.observe(v) })
	}
	for _, h := range c.w.primaries {
		c.w.after(c.w.between(time.Millisecond, 500*time.Millisecond), func() { h.observe(v) })
	}
}

// noteRejoined clears lostPower for the replicas that have rejoined the in-sync set, because their
// earlier data loss no longer matters.
func (w *world) noteRejoined(before, after *catalogv1.Volume) {
	for _, r := range after.GetReplicas() {
		was := before.GetReplicas()[r.GetId()-1]
		if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC &&
			(was.GetState() != r.GetState() || was.GetIncarnation() != r.GetIncarnation()) {
			w.servers[r.GetId()-1].lostPower = false
		}
	}
	w.trace("catalog: epoch %d%s%s", after.GetEpoch(), replicaStates(after), cleanWord(after))
}

func cleanWord(v *catalogv1.Volume) string {
	if v.GetClean() {
		return " clean"
	}
	return ""
}

func replicaStates(v *catalogv1.Volume) string {
	s := ""
	for _, r := range v.GetReplicas() {
		s += fmt.Sprintf(" %d:%s/%d", r.GetId(), r.GetState().String()[len("REPLICA_STATE_"):], r.GetIncarnation())
	}
	return s
}
