package backup

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

func TestLiveRestoreReturnsEarly(t *testing.T) {
	pending, restored, failed := &argonv1.BackupJobEntry{BackupId: "a"}, &argonv1.BackupJobEntry{BackupId: "b", Restored: true}, &argonv1.BackupJobEntry{BackupId: "c", Error: "no space"}
	for name, c := range map[string]struct {
		jobType        argonv1.BackupJobType
		entries        []entry
		returns, fails bool
	}{
		"restored":        {record.JobRestore, []entry{restored}, true, false},
		"one pending":     {record.JobRecover, []entry{restored, pending}, false, false},
		"one failed":      {record.JobRecover, []entry{restored, failed}, true, true},
		"one skipped":     {record.JobRecover, []entry{restored, {BackupId: "d", Error: backupplan.Skipped}}, true, false},
		"nothing to copy": {record.JobRestore, []entry{failed}, false, false},
		"drill":           {record.JobDrill, []entry{restored}, false, false},
	} {
		j := &argonv1.BackupJob{Type: c.jobType, State: record.JobRunning, Entries: c.entries, Options: &argonv1.RestoreOptions{Live: true}}
		if onlyCopying(j) != c.returns || (failure(j) != nil) != c.fails {
			t.Errorf("%s: returns = %v, error = %v", name, onlyCopying(j), failure(j))
		}
	}
}

func TestFormatProgress(t *testing.T) {
	j := &argonv1.BackupJob{Progress: &argonv1.Progress{Phase: "uploading", DoneBytes: 1 << 30, TotalBytes: 3 << 30}, Remaining: durationpb.New(64 * time.Second)}
	for problem, want := range map[string]string{"": "32MiB/s, 1m4s left", "connection refused": "connection refused"} {
		if j.Problem = problem; formatProgress(j) != "uploading, 1GiB of 3GiB, "+want {
			t.Errorf("got %q, want the suffix %q", formatProgress(j), want)
		}
	}
}
