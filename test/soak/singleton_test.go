package soak

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/test/harness"
)

// singletonWorkload is a singleton app that increments a counter on its volume. Two guarantees must
// hold despite any faults. A counter value that the app has synced and reported must still be on
// the volume when the app next starts. Two instances of the app must never run at once.
type singletonWorkload struct {
	w        *soakEnv
	id, name string
	// The reported field is the highest counter value that the app has reported. The starts field
	// is the number of times that the test has seen the app start.
	reported atomic.Uint64
	starts   int
}

func newSingletonWorkload(w *soakEnv) *singletonWorkload {
	s := w.S(1)
	w.Argon(s, "app", "run", "db", harness.Program(w.T), "--singleton", "--memory", "64MiB", "--publish", "8081:80", "--volume", "dbdata:/data,size=64MiB,replicas=3", "--", "count")
	v, err := w.View(s, "db")
	if err != nil {
		w.T.Fatal(err)
	}
	meta := v.GetStatus().GetInstances()[0].GetMeta()
	return &singletonWorkload{w: w, id: meta.GetId(), name: meta.GetName()}
}

// run polls the app through each server in turn until ctx is done.
func (r *singletonWorkload) run(ctx context.Context) {
	boot := ""
	for n := 0; sleep(ctx, 100*time.Millisecond); n++ {
		now, err := counter.Parse([]byte(r.w.Get("http://" + r.w.S(n%servers+1).Address + ":8081/count")))
		if err != nil {
			continue // no response, or the app has only just started
		}
		if told := r.reported.Load(); now.Boot != boot {
			if boot, r.starts = now.Boot, r.starts+1; now.Found < told {
				r.w.T.Errorf("LOST: db reported %d, but found only %d in its volume", told, now.Found)
			}
		}
		r.reported.Store(max(r.reported.Load(), now.Count))
	}
}

// checkExclusive checks that the app still makes progress, that no two instances ever overlapped,
// and that each restart had a cause.
func (r *singletonWorkload) checkExclusive() {
	before := r.reported.Load()
	r.w.Eventually("db keeps counting", func() bool {
		now, err := counter.Parse([]byte(r.w.Get("http://" + r.w.S(1).Address + ":8081/count")))
		return err == nil && now.Count > before
	})
	runs := r.w.ExclusiveRuns(r.id, time.Time{})
	var restarts []Restart
	for i := 1; i < len(runs); i++ {
		old := runs[i-1]
		restarts = append(restarts, Restart{Started: old.Began, Before: old.End, After: runs[i].Began, Servers: []string{old.Server}})
	}
	r.w.checkRestarts("instance", r.name, restarts)
	r.w.logf("db: counted to %d in %d runs", r.reported.Load(), len(runs))
}
