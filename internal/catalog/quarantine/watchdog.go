package quarantine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
)

const (
	// tick is the watchdog's interval. The watchdog counts ticks instead of reading a clock, so a
	// process that was suspended does not blame the record that it was working on.
	tick = time.Second
	// recordTicks and loopTicks limit a decision about one record, which takes microseconds, and
	// about the whole catalog, which takes seconds in the largest clusters.
	recordTicks = 10
	loopTicks   = 60
	// maxProjectStalls is the number of stalls after which all records of a project are quarantined. Otherwise
	// a tenant could repeat a stall indefinitely, with new or changed records.
	maxProjectStalls = 3
	// deposedDelay is how long a former leader postpones its restart. Its successor may have stalled on the
	// same record, and two voters that restart together can cost the quorum.
	deposedDelay = 30 * time.Second
	// probation is the time after a retry at which a fault that has not recurred is forgotten.
	probation = 30 * time.Second
	// maxSaved limits the faults in the cluster record, which every server receives.
	maxSaved    = 100
	saveTimeout = 5 * time.Second
)

// StallMessage is the message of the log entry that holds the stacks of a stalled leader.
const StallMessage = "the leader makes no progress; restarting the daemon; please report this bug"

// ErrStalled means that a loop is stuck. Go cannot stop a goroutine, so the process must exit.
var ErrStalled = errors.New("the leader made no progress")

// Store changes the cluster record. *catalog.Store implements it.
type Store interface {
	ChangeCluster(ctx context.Context, alter func(*argonv1.Cluster)) (*argonv1.Cluster, error)
}

// Run runs the named loops until all have returned, and returns the first error, which also cancels
// the other loops. A loop that panics is restarted with backoff.
//
// If a decision stalls, Run logs all stacks, quarantines the subject and returns ErrStalled. It then
// cancels the loops without waiting for them.
func (g *Guard) Run(ctx context.Context, loops map[string]func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	for name, loop := range loops {
		group.Go(func() error { return g.keepRunning(ctx, Loop(name), loop) })
	}
	ended := make(chan error, 1)
	go func() { ended <- group.Wait() }()
	for {
		// Keep watching after ctx is done, because a stalled loop ignores its context.
		select {
		case err := <-ended:
			return err
		case <-time.After(backoff.UntilNextTick(tick)):
		}
		if s := g.findStall(); s != nil {
			return g.reportStall(ctx, s)
		}
		g.forget(g.opts.State())
		g.save(ctx)
	}
}

func (g *Guard) keepRunning(ctx context.Context, subject catalog.Ref, loop func(context.Context) error) error {
	for {
		err := panics.Catch(func() error { return loop(ctx) })
		if !errors.Is(err, panics.ErrPanic) {
			return err
		}
		retryAt := g.fail(g.opts.State(), subject, &argonv1.Fault{Error: err.Error()})
		if err := backoff.Sleep(ctx, time.Until(retryAt)); err != nil {
			return err
		}
	}
}

// findStall counts a tick against every running step, and returns a step that is over its limit.
func (g *Guard) findStall() *step {
	g.mu.Lock()
	defer g.mu.Unlock()
	for s := range g.running {
		s.ticks++
		if s.ticks > loopTicks || s.ticks > recordTicks && s.subject.Kind != catalog.KindLoop {
			return s
		}
	}
	return nil
}

func (g *Guard) reportStall(ctx context.Context, s *step) error {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1) // A Builder never fails.
	g.opts.Log.Error(StallMessage, "kind", s.subject.Kind, "id", s.subject.ID, "stacks", stacks.String())
	g.fail(s.st, s.subject, &argonv1.Fault{Error: ErrStalled.Error() + " and was restarted", Stalled: true})
	if project := projectOf(s.st, s.subject); project.ID != "" {
		g.fail(s.st, project, &argonv1.Fault{Error: ErrStalled.Error(), Stalled: true})
	}
	g.save(context.WithoutCancel(ctx))
	if ctx.Err() != nil {
		time.Sleep(deposedDelay)
	}
	time.Sleep(tick) // If the next leader had not received the fault yet, it would stall too.
	return fmt.Errorf("plan %s %s: %w", s.subject.Kind, s.subject.ID, ErrStalled)
}

// forget drops the faults that have not recurred, and those whose record was changed or removed.
func (g *Guard) forget(st *catalog.State) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for subject, f := range g.faults {
		if time.Since(f.retryAt) > probation || f.GetIntent() != st.Intent(subject) {
			delete(g.faults, subject)
		}
	}
}

// save writes the faults to the catalog if they have changed. The next tick repeats a failed write.
func (g *Guard) save(ctx context.Context) {
	faults, saved := g.list(), g.opts.State().Cluster.GetFaults()
	if slices.EqualFunc(faults, saved, func(a, b *argonv1.Fault) bool { return proto.Equal(a, b) }) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	if _, err := g.opts.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.Faults = faults }); err != nil {
		g.opts.Log.Warn("failed to record quarantined objects", "err", err)
	}
}

// list returns the faults to save. Those with the longest backoff come first, because a new
// leader rediscovers a panic at no cost, but not a stall.
func (g *Guard) list() (faults []*argonv1.Fault) {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := slices.SortedFunc(maps.Values(g.faults), func(a, b fault) int {
		return cmp.Or(
			cmp.Compare(backoffFor(b.Fault).Max, backoffFor(a.Fault).Max),
			cmp.Compare(a.GetKind(), b.GetKind()),
			cmp.Compare(a.GetId(), b.GetId()),
		)
	})
	for _, f := range all[:min(len(all), maxSaved)] {
		faults = append(faults, f.Fault)
	}
	return faults
}
