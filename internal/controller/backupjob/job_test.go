package backupjob

import (
	"context"
	"io"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

func TestRetry(t *testing.T) {
	outage := resource.Errorf(resource.ReasonNoQuorum, "no quorum")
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
		"permanent error":     {resource.Invalidf("invalid"), 1, 0, false},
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
		if err := store.Txn().CreateUnchecked(r).Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return &job{Env: &resource.Env{Store: store, View: view, Now: time.Now, Log: slog.New(slog.DiscardHandler)}}
}

func TestRuleNeedsItsNetworkAndAFreeName(t *testing.T) {
	rule := func(name, networkID string) *catalogv1.FirewallRule {
		spec := &argonv1.FirewallRuleSpec{NetworkId: networkID}
		return &catalogv1.FirewallRule{Meta: &argonv1.Meta{Name: name}, Spec: spec}
	}
	n := &catalogv1.Network{Meta: &argonv1.Meta{Id: "n", Name: "n"}}
	r := &restorer{
		restoreJob: &restoreJob{job: jobWith(t, n, rule("r", "other"), rule("r-"+shortHash("n"), "other"))},
		definition: &catalogv1.BackupDefinition{Networks: []*catalogv1.Network{n}},
	}
	for networkID, want := range map[string]argonv1.ErrorReason{"n": resource.ReasonExists, "missing": resource.ReasonNotFound} {
		if err := r.restoreRule(t.Context(), nil, rule("r", networkID)); reasonOf(err) != want {
			t.Errorf("network %s: got %v, want %v", networkID, err, want)
		}
	}
}

func TestHookDoesNotRunInANamesake(t *testing.T) {
	j := jobWith(t, &catalogv1.App{Meta: &argonv1.Meta{Name: "db"}})
	removed := &catalogv1.App{Meta: &argonv1.Meta{Id: "old", Name: "db"}}
	err := j.runHook(t.Context(), removed, map[uint32]uint32{1: 1}, []string{"sync"})
	if reasonOf(err) != resource.ReasonConflict {
		t.Errorf("got %v, want a conflict", err)
	}
}

func TestBackupReleasesSlotsWhileItWaitsForItsSubject(t *testing.T) {
	failedHook := resource.Errorf(resource.ReasonUnsuitable, "the hook failed")
	importing := volumes.CheckImportComplete(&catalogv1.Volume{TemporaryFor: &argonv1.DaemonRun{}})
	ofTarget := backups.TargetError(nil, nil, io.EOF)
	const quickRetries = int(transientLimit/retryPause) + 2
	for name, tc := range map[string]struct {
		startedBy string
		attempt   uint32
		err       error
		calls     int // in this attempt
		want      argonv1.BackupJobState
	}{
		"success":                    {scheduler, 1, nil, 1, record.JobSucceeded},
		"failed hook":                {scheduler, 1, failedHook, 1, record.JobQueued},
		"failed hook, last attempt":  {scheduler, scheduledTries, failedHook, 1, record.JobFailed},
		"failed hook, manual":        {"alice", 1, failedHook, 1, record.JobFailed},
		"busy volume":                {scheduler, scheduledTries, importing, 1, record.JobQueued},
		"busy volume, last attempt":  {scheduler, busyTries, importing, 1, record.JobFailed},
		"busy volume, manual":        {"alice", 1, importing, 1, record.JobQueued},
		"unreachable target":         {scheduler, 1, ofTarget, scheduledTries, record.JobFailed},
		"unreachable target, manual": {"alice", 1, ofTarget, 1, record.JobFailed},
		"no quorum":                  {"alice", 1, resource.Errorf(resource.ReasonNoQuorum, "no quorum"), quickRetries, record.JobFailed},
	} {
		t.Run(name, func(t *testing.T) {
			spec := backupplan.NewJob(&argonv1.BackupJob{Type: record.JobBackup, Attempt: tc.attempt}, tc.startedBy, time.Now())
			spec.State = record.JobRunning
			j := jobWith(t, spec)
			j.spec, j.id = spec, spec.GetMeta().GetId()
			var calls int
			var failure error
			synctest.Test(t, func(t *testing.T) {
				failure = j.retryBackup(t.Context(), func(context.Context) error {
					calls++
					return tc.err
				})
			})
			if err := j.finish(t.Context(), "", failure); err != nil {
				t.Fatal(err)
			}
			if got := j.current().GetState(); got != tc.want || calls != tc.calls {
				t.Errorf("got %v after %d calls, want %v after %d", got, calls, tc.want, tc.calls)
			}
		})
	}
}

func TestPrimaryCannotBackdateABackup(t *testing.T) {
	requested := time.Date(2027, 1, 8, 2, 0, 0, 0, time.UTC)
	now, honest := requested.Add(time.Minute), requested.Add(time.Second)
	for reported, want := range map[time.Time]time.Time{honest: honest, requested.AddDate(0, -1, 0): requested, now.Add(time.Hour): now} {
		c := capture{snapshots: []snapshot{{Snapshot: &argonv1.Snapshot{Created: timestamppb.New(reported)}}}}
		if got := c.time(requested, now).AsTime(); !got.Equal(want) {
			t.Errorf("a snapshot of %v dates the backup %v, want %v", reported, got, want)
		}
	}
}
