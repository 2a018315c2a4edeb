package soak

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// fullDiskFreeBytes is the space left on a disk by the Full fault. It is less than the reserve that
// replicas keep free, but enough for the catalog.
const fullDiskFreeBytes = 40 << 20

var clockOffsets = map[Fault]time.Duration{ClockForward: 90 * time.Minute, ClockBackward: -90 * time.Minute}

// clockStep is an interval of real time during which a server's clock had an offset.
type clockStep struct {
	offset     time.Duration
	began, end time.Time
}

// event is the start or the end of a fault.
type event struct {
	at   time.Duration
	step Step
	ends bool
}

// runSchedule injects and reverts each fault of a schedule, then waits until the given total
// duration has elapsed.
func (w *soakEnv) runSchedule(ctx context.Context, steps []Step, during time.Duration) error {
	var events []event
	for _, s := range steps {
		events = append(events, event{at: s.At, step: s})
		if s.Fault != Daemon {
			events = append(events, event{at: s.At + s.Lasts, step: s, ends: true})
		}
	}
	slices.SortStableFunc(events, func(a, b event) int { return int(a.at - b.at) })
	began := time.Now()
	for _, e := range events {
		if !sleep(ctx, e.at-time.Since(began)) {
			return ctx.Err()
		}
		if err := w.applyEvent(ctx, e); err != nil {
			return fmt.Errorf("%v (end: %v): %w", e.step, e.ends, err)
		}
	}
	sleep(ctx, during-time.Since(began))
	return nil
}

func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

func (w *soakEnv) applyEvent(ctx context.Context, e event) error {
	var on []*devcluster.Server
	for _, n := range e.step.Servers {
		on = append(on, w.Servers()[n])
	}
	if e.ends {
		w.logf("end of: %v", e.step)
		if err := w.revert(ctx, e.step, on); err != nil {
			return err
		}
		w.addActiveFaults(on, -1)
		return nil
	}
	w.logf("%v", e.step)
	if e.step.Fault != Daemon {
		w.addActiveFaults(on, +1)
	}
	return w.inject(ctx, e.step, on)
}

func (w *soakEnv) addActiveFaults(on []*devcluster.Server, n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range on {
		w.activeFaults[s.Name] += n
	}
}

func (w *soakEnv) inject(ctx context.Context, step Step, on []*devcluster.Server) error {
	switch step.Fault {
	case Kill, Quorum:
		defer w.recordKills(on, time.Now())
		return each(on, func(s *devcluster.Server) error { return s.Kill(ctx) })
	case Daemon:
		return on[0].Kill(ctx, devcluster.Daemon)
	case Pause:
		return on[0].Pause(ctx)
	case PauseDaemon:
		return on[0].Pause(ctx, devcluster.Daemon)
	case ClockForward, ClockBackward:
		w.clockStepped[on[0].Name] = time.Now()
		return harness.SetClockOffset(ctx, on[0], clockOffsets[step.Fault])
	case Cut:
		return on[0].Cut(ctx)
	case Part:
		return errors.Join(on[0].Mute(ctx, on[1]), on[1].Mute(ctx, on[0]))
	case Mute:
		return on[0].Mute(ctx, on[1])
	case Full:
		return on[0].Fill(fullDiskFreeBytes)
	case Power, PowerAll:
		defer w.recordKills(on, time.Now())
		return w.cutPower(ctx, on)
	case CutAll:
		return w.CutAll(ctx)
	case Catalog:
		return w.HangCatalog(ctx)
	case Partial:
		return w.Partition(ctx, on[:1], on[1:])
	case Overload:
		w.endOverload = w.Oversubscribe(20)
		return nil
	}
	return fmt.Errorf("unknown fault %s", step.Fault)
}

// recordKills records that servers were killed between the given time and now.
func (w *soakEnv) recordKills(on []*devcluster.Server, began time.Time) {
	for _, s := range on {
		w.kills = append(w.kills, Incident{Server: s.Name, Began: began, End: time.Now()})
	}
}

func (w *soakEnv) revert(ctx context.Context, step Step, on []*devcluster.Server) error {
	switch step.Fault {
	case Kill, Quorum, Power, PowerAll:
		// Start the servers in random order and at different times.
		rng := rand.New(rand.NewPCG(w.seed, uint64(step.At)))
		rng.Shuffle(len(on), func(i, k int) { on[i], on[k] = on[k], on[i] })
		return w.start(ctx, rng, on)
	case Pause, PauseDaemon:
		return on[0].Resume()
	case ClockForward, ClockBackward:
		err := harness.SetClockOffset(ctx, on[0], 0)
		w.clockSteps = append(w.clockSteps, clockStep{offset: clockOffsets[step.Fault], began: w.clockStepped[on[0].Name], end: time.Now()})
		return err
	case Cut:
		return on[0].Heal(ctx)
	case Part:
		return errors.Join(on[0].Unmute(ctx, on[1]), on[1].Unmute(ctx, on[0]))
	case Mute:
		return on[0].Unmute(ctx, on[1])
	case Full:
		return on[0].Empty()
	case CutAll:
		return w.HealAll(ctx)
	case Catalog:
		return w.FreeCatalog(ctx)
	case Partial:
		return w.UnmuteAll(ctx) // No other partition is active.
	case Overload:
		w.endOverload()
	}
	return nil
}

func each(on []*devcluster.Server, do func(*devcluster.Server) error) error {
	var err error
	for _, s := range on {
		err = errors.Join(err, do(s))
	}
	return err
}

// start starts servers with random delays. It does not wait for one before starting the next,
// because a server may be waiting for its peers.
func (w *soakEnv) start(ctx context.Context, rng *rand.Rand, on []*devcluster.Server) error {
	errs := make(chan error, len(on))
	for _, s := range on {
		w.logf("starting %s", s.Name)
		go func() { errs <- s.Start(ctx) }()
		sleep(ctx, time.Duration(rng.IntN(2000))*time.Millisecond)
	}
	var err error
	for range on {
		err = errors.Join(err, <-errs)
	}
	return err
}

// cutPower cuts the power of the given servers. Acknowledged but unflushed writes must survive the
// cut if an in-sync replica on a fault-free server has them. If cutPower cannot be sure that such a
// replica exists, it increments w.cuts. The increment tells the I/O jobs that only flushed writes
// must survive.
func (w *soakEnv) cutPower(ctx context.Context, on []*devcluster.Server) error {
	sure := len(on) == 1 && !w.othersFaulty(on[0])
	for _, j := range w.jobs {
		sure = sure && w.allInSync(j.name)
	}
	if !sure {
		w.cuts.Add(1)
	}
	w.logf("only flushed writes must survive this: %v", !sure)
	err := w.PowerCut(ctx, on...)
	if !sure {
		w.cuts.Add(1) // count the cut again for clients that connected since the first increment
	}
	return err
}

func (w *soakEnv) othersFaulty(not *devcluster.Server) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, n := range w.activeFaults {
		if n > 0 && name != not.Name {
			return true
		}
	}
	return false
}
