package mirror

import (
	"context"
	"fmt"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Barrier implements Group: it makes the attachments on one server wait for each other during a
// group snapshot. The wait is limited, because their volumes cannot stay paused indefinitely. It is
// safe for concurrent use.
type Barrier struct {
	// Timeout is how long the first participant waits for the last.
	Timeout time.Duration

	mu     sync.Mutex
	groups map[string]*barrierState
}

// NoBarrier is a Group that does not wait for other volumes. It is for a volume that no machine
// writes to, because such a volume has no write order to preserve across disks.
type NoBarrier struct{}

// Meet returns immediately.
func (NoBarrier) Meet(context.Context, string, int) error { return nil }

// barrierState tracks the participants that have arrived at one barrier.
type barrierState struct {
	present int
	all     chan struct{}
	// The changed channel is closed when a participant arrives and when the last participant
	// leaves. Once all participants have left, the next arrival starts a new barrier.
	changed chan struct{}
}

// Meet waits until size participants have arrived.
func (m *Barrier) Meet(ctx context.Context, name string, size int) error {
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	g := m.join(name, size)
	select {
	case <-g.all:
		return nil
	case <-ctx.Done():
		return m.leave(name, g, size)
	}
}

func (m *Barrier) join(name string, size int) *barrierState {
	m.mu.Lock()
	defer m.mu.Unlock()
	g := m.groups[name]
	if g == nil {
		g = m.begin(name)
	}
	g.notify()
	if g.present++; g.present >= size {
		close(g.all)
		delete(m.groups, name)
	}
	return g
}

// notify wakes the goroutines that wait for an arrival or for all participants to leave. The caller
// holds mu.
func (g *barrierState) notify() {
	close(g.changed)
	g.changed = make(chan struct{})
}

// begin creates the state for a barrier. The caller holds mu.
func (m *Barrier) begin(name string) *barrierState {
	g := &barrierState{all: make(chan struct{}), changed: make(chan struct{})}
	if m.groups == nil {
		m.groups = map[string]*barrierState{}
	}
	m.groups[name] = g
	return g
}

// JoinSnapshot lets the caller pause a workload as part of a group snapshot of the workload's
// volumes. It first waits until every volume has been assigned its snapshot generation. It then
// calls the stop callback to pause the workload, while the volumes still accept writes. It returns
// when all volumes are paused. The workload's state is then consistent with the snapshots.
func (m *Barrier) JoinSnapshot(ctx context.Context, group string, volumes int, stop func(context.Context) error) error {
	if err := m.awaitAll(ctx, group+"/"+barrierReady, volumes); err != nil {
		return err
	}
	if err := stop(ctx); err != nil {
		return err
	}
	if err := m.Meet(ctx, group+"/"+barrierReady, volumes+1); err != nil {
		return err
	}
	return m.Meet(ctx, group+"/"+barrierPaused, volumes+1)
}

// PauseTogether lets a volume of another store take part in a group snapshot. It calls pause once all
// volumes of the snapshot's group are ready, and returns once all of them are paused.
func (m *Barrier) PauseTogether(ctx context.Context, s *argonv1.Snapshot, pause func()) error {
	if err := m.Meet(ctx, s.GetGroup()+"/"+barrierReady, int(s.GetGroupSize())); err != nil {
		return err
	}
	pause()
	return m.Meet(ctx, s.GetGroup()+"/"+barrierPaused, int(s.GetGroupSize()))
}

// awaitAll waits until the given number of volumes have arrived, without joining the barrier.
func (m *Barrier) awaitAll(ctx context.Context, name string, volumes int) error {
	ctx, cancel := context.WithTimeout(ctx, snapshotReadyTimeout)
	defer cancel()
	for {
		m.mu.Lock()
		g := m.groups[name]
		if g == nil {
			g = m.begin(name)
		}
		present, one := g.present, g.changed
		m.mu.Unlock()
		if present >= volumes {
			return nil
		}
		select {
		case <-one:
		case <-ctx.Done():
			m.mu.Lock()
			defer m.mu.Unlock()
			if g.present == 0 && m.groups[name] == g {
				delete(m.groups, name)
			}
			return fmt.Errorf("only %d of %d volumes are ready for the snapshot: %w", present, volumes, ctx.Err())
		}
	}
}

// snapshotReadyTimeout is how long the volumes of a group snapshot may take to reach their first
// barrier (barrierReady).
const snapshotReadyTimeout = 30 * time.Second

// leave withdraws from the barrier and returns an error, unless the last participant has just
// arrived.
func (m *Barrier) leave(name string, g *barrierState, size int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-g.all:
		return nil
	default:
	}
	present := g.present
	if g.present--; g.present == 0 {
		delete(m.groups, name)
		g.notify()
	}
	return fmt.Errorf("only %d of %d volumes paused in time for the group snapshot", present, size)
}
