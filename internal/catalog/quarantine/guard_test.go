package quarantine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

var web = catalog.Ref{Kind: catalog.KindApp, ID: "web"}

// fixture is a catalog in memory that holds the app web.
type fixture struct {
	st     atomic.Pointer[catalog.State]
	events atomic.Int32
	log    strings.Builder
}

func newFixture() *fixture {
	f, st := &fixture{}, catalog.NewState()
	st.Cluster = &argonv1.Cluster{}
	st.Apps.Put(web.ID, &catalogv1.App{Meta: &argonv1.Meta{Id: web.ID, Name: web.ID}})
	f.st.Store(st)
	return f
}

func (f *fixture) ChangeCluster(_ context.Context, alter func(*argonv1.Cluster)) (*argonv1.Cluster, error) {
	st := f.st.Load().Clone()
	st.Cluster = proto.CloneOf(st.Cluster)
	alter(st.Cluster)
	f.st.Store(st)
	return st.Cluster, nil
}

func (f *fixture) guard() *Guard {
	return New(Options{
		Store: f, State: f.st.Load, Emit: func(*argonv1.Event) { f.events.Add(1) },
		Log: slog.New(slog.NewTextHandler(&f.log, nil)),
	})
}

// lead runs one loop as a new leader.
func (f *fixture) lead(t *testing.T, loop func(*Guard)) error {
	g := f.guard()
	return g.Run(t.Context(), map[string]func(context.Context) error{"test": func(context.Context) error {
		loop(g)
		return nil
	}})
}

// offer offers a decision about web every second for the given time, and counts the attempts.
func (f *fixture) offer(g *Guard, duration time.Duration, decide func()) (attempts int) {
	for range duration / time.Second {
		if g.Do(f.st.Load(), web, decide) != Skipped {
			attempts++
		}
		time.Sleep(time.Second)
	}
	return attempts
}

func TestPanicIsRetriedWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture()
		_ = f.lead(t, func(g *Guard) {
			if n := f.offer(g, 3*time.Minute, func() { panic("bug") }); n < 7 || n > 9 {
				t.Errorf("%d attempts in three minutes, want 7 to 9", n)
			}
			if fault := f.st.Load().FaultOf(web); fault == nil || f.events.Load() != 1 {
				t.Errorf("fault %v with %d events, want a fault and one event", fault, f.events.Load())
			}
			f.offer(g, 2*time.Minute, func() {})
			if fault := f.st.Load().FaultOf(web); fault != nil {
				t.Errorf("fault %v remains after successful attempts", fault)
			}
		})
	})
}

func TestLoopIsRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, runs := newFixture(), 0
		err := f.lead(t, func(*Guard) {
			if runs++; runs < 3 {
				panic("bug")
			}
		})
		if fault := f.st.Load().FaultOf(Loop("test")); err != nil || fault.GetFailures() != 2 {
			t.Errorf("error %v and fault %v, want two failures and then success", err, fault)
		}
	})
}

func TestStall(t *testing.T) {
	for name, tc := range map[string]struct {
		change *catalogv1.App
		wait   time.Duration
		want   Outcome
	}{
		"status changed": {change: &catalogv1.App{Meta: &argonv1.Meta{Revision: 9}}, wait: 30 * time.Minute, want: Skipped},
		"backoff passed": {wait: time.Hour},
		"user changed":   {change: &catalogv1.App{Meta: &argonv1.Meta{LastChange: &argonv1.Change{FromRevision: 9}}}},
		"user removed":   {change: &catalogv1.App{Desired: argonv1.DesiredState_DESIRED_STATE_REMOVED}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture()
				err := f.lead(t, func(g *Guard) {
					for i := range 2 * maxSaved { // Other faults must not displace the stall.
						g.fail(f.st.Load(), catalog.Ref{Kind: catalog.KindApp, ID: fmt.Sprint(i)}, &argonv1.Fault{})
					}
					g.Do(f.st.Load(), web, func() { <-t.Context().Done() })
				})
				if !errors.Is(err, ErrStalled) || !strings.Contains(f.log.String(), "(*Guard).Watch") {
					t.Fatalf("error %v, want a stall with its stack in the log:\n%s", err, &f.log)
				}
				next, st := f.guard(), f.st.Load()
				if n := len(st.Cluster.GetFaults()); n != maxSaved {
					t.Errorf("%d faults were saved, want %d", n, maxSaved)
				}
				proto.Merge(st.Apps.Get(web.ID), tc.change)
				time.Sleep(tc.wait)
				if got := next.Do(st, web, func() {}); got != tc.want {
					t.Errorf("the next leader's outcome is %d, want %d", got, tc.want)
				}
			})
		})
	}
}

func TestStallOutsideRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture()
		err := f.lead(t, func(g *Guard) { g.Watch(f.st.Load(), Loop("test"), func() { <-t.Context().Done() }) })
		retried := false
		f.guard().Watch(f.st.Load(), Loop("test"), func() { retried = true })
		if !errors.Is(err, ErrStalled) || !retried {
			t.Errorf("error %v, retried %v; want a stall that the next leader retries at once", err, retried)
		}
	})
}

func TestRepeatedStallsQuarantineTheProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, stalls := newFixture(), 0
		f.st.Load().Projects.Put("P", &catalogv1.Project{Meta: &argonv1.Meta{Id: "P", Name: "shop"}})
		for i := range 2 * maxProjectStalls {
			app := catalog.Ref{Kind: catalog.KindApp, ID: fmt.Sprint(i)}
			f.st.Load().Apps.Put(app.ID, &catalogv1.App{Meta: &argonv1.Meta{Id: app.ID, Project: "shop"}})
			if f.lead(t, func(g *Guard) { g.Do(f.st.Load(), app, func() { <-t.Context().Done() }) }) != nil {
				stalls++
			}
		}
		if other := f.guard().Do(f.st.Load(), web, func() {}); stalls != maxProjectStalls || other != Done {
			t.Errorf("%d stalls, want %d; the outcome in another project is %d", stalls, maxProjectStalls, other)
		}
	})
}

func TestFormerLeaderRestartsAfterItsSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, restarts := newFixture(), make(chan string)
		for _, name := range []string{"former", "successor"} {
			ctx, depose := context.WithCancel(t.Context())
			g := f.guard()
			g.opts.Log = slog.New(slog.DiscardHandler)
			go func() {
				defer depose()
				_ = g.Run(ctx, map[string]func(context.Context) error{"test": func(context.Context) error {
					g.Do(f.st.Load(), web, func() { <-t.Context().Done() })
					return nil
				}})
				restarts <- name
			}()
			if time.Sleep(2 * tick); name == "former" {
				depose()
			}
		}
		if first, second := <-restarts, <-restarts; first != "successor" {
			t.Errorf("the %s leader restarted before the %s", first, second)
		}
	})
}
