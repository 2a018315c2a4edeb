package image

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
)

// slowStorage blocks a deletion or a repair until the test sends its result.
type slowStorage struct {
	Storage
	result chan error
}

func (s slowStorage) Remove(context.Context, string) error    { return <-s.result }
func (slowStorage) Has(context.Context, string) (bool, error) { return false, nil }

func (s slowStorage) Repair(context.Context, *catalogv1.Image, []*argonv1.Server) error {
	return <-s.result
}

func TestFirstOfConsecutiveFailedRepairsIsReported(t *testing.T) {
	storage, failure := slowStorage{result: make(chan error, 1)}, errors.New("no intact copy")
	rc := New(agenttest.NewCatalog(t).Env("a"), storage)
	image := &catalogv1.Image{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: "debian"}}
	for _, result := range []error{failure, failure, nil, failure} {
		storage.result <- result
		if err := rc.repair(t.Context(), image, nil); !errors.Is(err, result) {
			t.Fatalf("got %v, want %v", err, result)
		}
	}
	if events, err := rc.Store.Events.List(t.Context(), 0, catalog.EventFilter{}); len(events) != 2 {
		t.Errorf("got the events %v (%v), want two", events, err)
	}
}

func TestImageIsUnusableOnceDeletionStarts(t *testing.T) {
	for _, result := range []error{nil, errors.New("unpacked files remain")} {
		env := reconcile.Env{Now: time.Now, Log: slog.New(slog.DiscardHandler)}
		storage := slowStorage{result: make(chan error)}
		rc, runner := New(env, storage), reconcile.NewRunner(env)
		rc.images["i"] = true
		inPass := func(do func(*Pass)) {
			p := rc.BeginPass(runner.NewPlan())
			defer p.End()
			p.plan.Begin(catalog.NewState(), func(int64) bool { return true })
			defer p.plan.End()
			do(p)
			p.plan.Execute(t.Context())
		}
		var during, after bool
		inPass((*Pass).Plan)
		inPass(func(p *Pass) { during = p.Has("i") })
		storage.result <- result
		runner.Wait()
		inPass(func(p *Pass) { after = p.Has("i") })
		if during || after {
			t.Errorf("result %v: usable during the deletion = %v, afterwards = %v", result, during, after)
		}
	}
}

func TestOneProjectCannotTakeAllAdvanceJobs(t *testing.T) {
	env := reconcile.Env{Now: time.Now, Log: slog.New(slog.DiscardHandler)}
	rc, runner, started := New(env, nil), reconcile.NewRunner(env), make(chan string, 4)
	p := rc.BeginPass(runner.NewPlan())
	defer p.End()
	p.plan.Begin(catalog.NewState(), func(int64) bool { return true })
	for _, key := range []string{"a1", "a2", "b1", "c1"} {
		p.advance[key] = advanceJob{reconcile.Job{Run: func(context.Context) error { started <- key; return nil }}, key[:1]}
	}
	p.planAdvanceJobs()
	p.plan.Execute(t.Context())
	p.plan.End()
	runner.Wait()
	if got := []string{<-started, <-started}; len(started) > 0 || !slices.Contains(got, "a1") || !slices.Contains(got, "b1") {
		t.Errorf("the jobs %v and %d more have started, want a1 and b1", got, len(started))
	}
}

func (s slowStorage) Unpack(context.Context, string, func(int64)) error { return <-s.result }

func TestUnpacksOfAProjectAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		storage := slowStorage{result: make(chan error)}
		rc := New(reconcile.Env{Now: time.Now}, storage)
		ctx, cancel := context.WithCancel(t.Context())
		for i := range 2 * maxUnpacks {
			go func() { _ = rc.unpack(ctx, strconv.Itoa(i), "busy") }()
		}
		go func() { _ = rc.unpack(ctx, "other", "quiet") }()
		synctest.Wait()
		cancel() // This ends only the jobs that are still waiting.
		synctest.Wait()
		close(storage.result)
		synctest.Wait()
		if n := len(rc.unpacked); n != maxUnpacks+1 {
			t.Errorf("%d jobs ran at once, want %d", n, maxUnpacks+1)
		}
	})
}
