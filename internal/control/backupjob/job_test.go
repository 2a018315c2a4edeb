package backupjob

import (
	"context"
	"io"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/backups"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/backupops"
)

func TestRetry(t *testing.T) {
	outage := ops.Errorf(ops.ReasonNoQuorum, "no quorum")
	for name, tc := range map[string]struct {
		err      error
		failures int
		duration time.Duration // of each call
		succeeds bool
	}{
		"short outage":        {outage, 10, 0, true},
		"long outage":         {outage, 1000, 0, false},
		"outages hours apart": {outage, maxOutages, time.Hour, true},
		"always fails late":   {outage, maxOutages + 1, time.Hour, false},
		"permanent error":     {ops.Invalidf("invalid"), 1, 0, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			err := new(job).retry(t.Context(), func(context.Context) error {
				time.Sleep(tc.duration)
				if calls++; calls <= tc.failures {
					return tc.err
				}
				return nil
			})
			if (err == nil) != tc.succeeds {
				t.Errorf("%s: got %v after %d calls, want success = %v", name, err, calls, tc.succeeds)
			}
		})
	}
}

// jobWith returns a job whose catalog has the given records.
func jobWith(t *testing.T, records ...catalog.Record) *job {
	t.Helper()
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "C", Name: "test"})
	if err != nil {
		t.Fatal(err)
	}
	view := catalog.NewView(store, slog.New(slog.DiscardHandler))
	var running sync.WaitGroup
	running.Go(func() { _ = view.Run(t.Context()) })
	t.Cleanup(running.Wait)
	for _, r := range records {
		if err := store.Txn().Create(r).Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return &job{Parts: &ops.Parts{Store: store, View: view, Now: time.Now, Log: slog.New(slog.DiscardHandler)}}
}

func TestRuleNeedsItsNetworkAndAFreeName(t *testing.T) {
	rule := func(name, networkID string) *argonv1.FirewallRule {
		spec := &argonv1.FirewallRuleSpec{NetworkId: networkID}
		return &argonv1.FirewallRule{Meta: &argonv1.Meta{Name: name}, Spec: spec}
	}
	n := &argonv1.Network{Meta: &argonv1.Meta{Id: "n", Name: "n"}}
	r := &restorer{
		restoreJob: &restoreJob{job: jobWith(t, n, rule("r", "other"), rule("r-"+shortHash("n"), "other"))},
		definition: &argonv1.BackupDefinition{Networks: []*argonv1.Network{n}},
	}
	for networkID, want := range map[string]argonv1.ErrorReason{"n": ops.ReasonExists, "missing": ops.ReasonNotFound} {
		if err := r.restoreRule(t.Context(), nil, rule("r", networkID)); reasonOf(err) != want {
			t.Errorf("network %s: got %v, want %v", networkID, err, want)
		}
	}
}

func TestHookDoesNotRunInANamesake(t *testing.T) {
	j := jobWith(t, &argonv1.App{Meta: &argonv1.Meta{Name: "db"}})
	removed := &argonv1.App{Meta: &argonv1.Meta{Id: "old", Name: "db"}}
	err := j.runHook(t.Context(), removed, map[uint32]uint32{1: 1}, []string{"sync"})
	if reasonOf(err) != ops.ReasonConflict {
		t.Errorf("got %v, want a conflict", err)
	}
}

func TestOnlyScheduledBackupsAreQueuedAgain(t *testing.T) {
	ofSubject := ops.Errorf(ops.ReasonUnsuitable, "the hook failed")
	ofTarget := backupops.TargetError(nil, nil, io.EOF)
	for name, tc := range map[string]struct {
		startedBy string
		attempt   uint32
		err       error
		want      argonv1.BackupJobState
	}{
		"failed hook":        {scheduler, 1, ofSubject, record.JobQueued},
		"last attempt":       {scheduler, backups.Tries, ofSubject, record.JobFailed},
		"unreachable target": {scheduler, 1, ofTarget, record.JobFailed},
		"manual backup":      {"alice", 1, ofSubject, record.JobFailed},
	} {
		t.Run(name, func(t *testing.T) {
			spec := backups.NewJob(&argonv1.BackupJob{Type: record.JobBackup, Attempt: tc.attempt}, tc.startedBy, time.Now())
			spec.State = record.JobRunning
			j := jobWith(t, spec)
			j.spec, j.id = spec, spec.GetMeta().GetId()
			if err := j.finish(t.Context(), "", tc.err); err != nil || j.current().GetState() != tc.want {
				t.Errorf("got %v, %v; want %v", j.current().GetState(), err, tc.want)
			}
		})
	}
}
