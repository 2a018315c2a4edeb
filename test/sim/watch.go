package sim

import (
	"context"
	"fmt"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Tally counts the unhealthy machines and volumes.
type Tally struct {
	// Unplaced counts the machines that are not assigned to a reachable server. Down counts the
	// machines that are not running. Degraded counts the volumes with fewer reachable in-sync
	// replicas than desired.
	Unplaced, Down, Degraded int
}

// Placed reports whether every machine is assigned to a reachable server. Placed, Up and Healthy
// are successive stages of recovery from a failure.
func (t Tally) Placed() bool  { return t.Unplaced == 0 }
func (t Tally) Up() bool      { return t.Placed() && t.Down == 0 }
func (t Tally) Healthy() bool { return t.Up() && t.Degraded == 0 }

// watch follows the catalog and keeps the Tally up to date.
type watch struct {
	w       *World
	loop    sync.WaitGroup
	recount chan struct{}

	unplaced, down, degraded map[string]struct{} // Only the loop accesses these sets.

	mu      sync.Mutex
	tally   Tally
	at      time.Time
	changed chan struct{}
	// The faults field counts server failures and recoveries. The tallied field is the value that
	// the counter had when the Tally was last computed. The Tally is stale if the two fields
	// differ.
	faults, tallied int
	dirtyServers    []string // dirtyServers lists the servers that have failed or returned since the last update.
	// peak is the highest number of writes per second since Peak was last called.
	peak int64
}

func startWatch(w *World) *watch {
	t := &watch{
		w: w, recount: make(chan struct{}, 1), changed: make(chan struct{}), faults: 1,
		unplaced: map[string]struct{}{}, down: map[string]struct{}{}, degraded: map[string]struct{}{},
	}
	t.loop.Go(t.run)
	return t
}

// invalidate schedules an update of the Tally for all machines and volumes on the given servers,
// which have failed or recovered.
func (t *watch) invalidate(serverIDs []string) {
	t.mu.Lock()
	t.faults++
	t.dirtyServers = append(t.dirtyServers, serverIDs...)
	t.mu.Unlock()
	notify(t.recount)
}

func (t *watch) run() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	var view *catalog.View
	var feed *catalog.Feed
	var before int64
	for {
		if now := t.w.firstVoter().view; now != view {
			if feed != nil {
				feed.Close()
			}
			view, feed, before = now, now.Feed(), 0
		}
		changed := view.Changed()
		t.mu.Lock()
		faultCount, dirtyIDs := t.faults, t.dirtyServers
		t.dirtyServers = nil
		t.mu.Unlock()
		if st, changes := feed.Take(); st != nil {
			t.update(st, changes, faultCount, dirtyIDs)
		}
		select {
		case <-changed:
		case <-t.recount:
		case <-tick.C:
			now := view.State().Revision
			if before != 0 {
				t.mu.Lock()
				t.peak = max(t.peak, now-before)
				t.mu.Unlock()
			}
			before = now
		case <-t.w.running.Done():
			feed.Close()
			return
		}
	}
}

// update recomputes the Tally for the records that have changed and for the servers in dirtyIDs.
// The faultCount argument is the number of server failures and recoveries so far. The method saves
// that number to record how current the Tally is.
func (t *watch) update(st *catalog.State, changes catalog.Changes, faultCount int, dirtyIDs []string) {
	for _, id := range dirtyIDs {
		for m := range st.MachinesOn(id) {
			t.machine(m.GetMeta().GetId(), m)
		}
		for v := range st.VolumesOn(id) {
			t.volume(v.GetMeta().GetId(), v)
		}
	}
	if changes.All {
		clear(t.unplaced)
		clear(t.down)
		clear(t.degraded)
		for id, m := range st.Machines.All() {
			t.machine(id, m)
		}
		for id, v := range st.Volumes.All() {
			t.volume(id, v)
		}
	}
	for r := range changes.Refs {
		switch r.Kind {
		case catalog.KindMachine:
			t.machine(r.ID, st.Machines.Get(r.ID))
		case catalog.KindVolume:
			t.volume(r.ID, st.Volumes.Get(r.ID))
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tally, t.at, t.tallied = Tally{Unplaced: len(t.unplaced), Down: len(t.down), Degraded: len(t.degraded)}, time.Now(), faultCount
	close(t.changed)
	t.changed = make(chan struct{})
}

func (t *watch) machine(id string, m *catalogv1.Machine) {
	placed := m == nil || t.w.reaches(m.GetAssignment().GetServerId())
	mark(t.unplaced, id, !placed)
	mark(t.down, id, m != nil && !(placed && record.Running(m)))
}

func (t *watch) volume(id string, v *catalogv1.Volume) {
	good := 0
	for _, r := range record.InSyncSet(v) {
		if t.w.reaches(r.GetServerId()) {
			good++
		}
	}
	mark(t.degraded, id, good < int(v.GetDesiredReplicas()))
}

func mark(set map[string]struct{}, id string, in bool) {
	if in {
		set[id] = struct{}{}
	} else {
		delete(set, id)
	}
}

// Until waits until the given predicate returns true for the current counts of unhealthy machines
// and volumes, and returns the time at which those counts were computed.
func (w *World) Until(ctx context.Context, what string, good func(Tally) bool) (time.Time, error) {
	t := w.watch
	for {
		t.mu.Lock()
		tally, at, changed, stale := t.tally, t.at, t.changed, t.tallied != t.faults
		t.mu.Unlock()
		if !stale && good(tally) {
			return at, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return at, fmt.Errorf("wait until %s: %+v: %w", what, tally, ctx.Err())
		}
	}
}

// Peak returns the highest number of writes per second since the previous call.
func (w *World) Peak() int64 {
	w.watch.mu.Lock()
	defer w.watch.mu.Unlock()
	peak := w.watch.peak
	w.watch.peak = 0
	return peak
}
