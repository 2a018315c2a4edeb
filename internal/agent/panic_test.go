package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
)

// A panic in a job appears in the machine's status, and the job is retried.
func TestPanicInJob(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t, "a")
	w.startPanics.Store(true)
	w.create(1, "a")
	w.until("the machine shows the panic", func(st *catalog.State) bool {
		return strings.Contains(st.Machines.Get("m").GetStatus().GetReason(), "injected")
	})
	w.startPanics.Store(false)
	w.waitRunning(0)
}

// A record whose planning panics gets an event, and is skipped until its backoff has passed.
func TestPanicInPlanning(t *testing.T) {
	t.Parallel()
	w := newEmptyTestCluster(t)
	w.create(1, "a")
	st := w.until("the machine exists", func(st *catalog.State) bool { return st.Machines.Has("m") })
	env, now := w.catalog.Env("a"), time.Now()
	env.Now = func() time.Time { return now }
	jobs := reconcile.NewRunner(env)
	pass := func(id string, plan func()) error {
		defer jobs.Wait()
		p := jobs.NewPlan()
		p.Begin(st, func(int64) bool { return true })
		defer p.End()
		defer p.Execute(t.Context())
		return p.Object(catalog.KindMachine, id, plan)
	}
	if pass("m", func() { panic("injected") }) == nil || pass("m", func() {}) == nil {
		t.Error("the record did not fail until the end of its backoff")
	}
	if err := pass("other", func() {}); err != nil {
		t.Errorf("another record failed: %v", err)
	}
	now = now.Add(reconcile.FirstPause)
	if err := pass("m", func() {}); err != nil {
		t.Errorf("the record failed after its backoff: %v", err)
	}
	w.awaitMachineEvent("internal-error")
}
