package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend/backendtest"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestBackupTargetCommands(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	dir, empty, key := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "key")
	const add = "backup target add usb "
	a.expect("", add+dir, 2, "--save-key")
	a.expect("", add+dir+" --save-key "+key+"/missing", 1, "save the recovery key")
	a.expect("", add+"ftp://host --save-key "+key, 1, "") // The unused key is removed, so the name is free again.
	a.expect("", add+dir+" --append-only --save-key "+key, 0, "recovery key saved")
	if info, err := os.Stat(key); err != nil || info.Mode() != 0o600 {
		t.Errorf("key file: %v, %v; want mode 0600", info, err)
	}
	a.expect("", "backup target set usb --bandwidth 5M", 0, "append-only")
	a.expect("", "backup target show usb", 0, "5MiB/s")
	a.expect("", "backup target set usb --object-lock 30", 2, "invalid period")
	a.expect("", "backup target rm usb", 1, "not confirmed")
	a.expect("usb\n", "backup target rm usb", 0, "removed")
	a.expect("", "backup target show usb", 1, "`argon backup target ls`")

	a.expect("", add+empty+" --save-key "+key, 1, "file exists")
	a.expect("", "backup target keygen "+key, 1, "file exists")
	a.expect("", add+empty+" --key-file "+key, 1, "repository")
	a.expect("", add+dir+" --key-file "+key, 0, dir)
	a.expect("", "backup target add second "+empty+" --init --key-file "+key, 0, empty)
}

func TestBackupPolicyCommands(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "backup policy create p --target nas --schedule @daily --select env=typo --keep-daily 7", 0, "selects no machine")
	a.expect("", "volume set data --label env=typo", 0, "")
	a.expect("", "backup policy show p", 0, "volume/data")
	a.expect("{kind: volume, name: scratch, sizeBytes: 8MiB, store: local}", applyStdin, 0, "")
	a.expect("", "volume set scratch --label backup=exclude", 0, "")
	a.expect("", "backup policy ls", 0, "machine/target")
	a.expect("", "backup policy set p --keep-weekly 4 --select=", 0, "daily=7,weekly=4")
	a.expect("", "backup policy show p", 0, "machine/target")
	a.expect("", "backup policy set p --keep-daily 0 --paused", 0, " weekly=4")
	a.expect("", "backup policy set p --select a=1 --select a=2", 2, "twice")
	a.expect("", "backup policy set p", 2, "at least one setting")
	a.expect("", "backup policy run p --timeout 1ms", 1, "the jobs continue")
	a.expect("", "backup policy rm p", 0, "removed")
}

// The test server runs no jobs, so this test writes their outcomes.
func TestBackupJobOutcomes(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "backup create volume/missing cluster --no-wait", 1, "of cluster started")
	j := &argonv1.BackupJob{}
	a.must(protojson.Unmarshal([]byte(a.argon("", "backup", "create", "volume/data", "--no-wait", "-o", "json")), j))
	id := j.GetMeta().GetName()
	wait := "backup job wait " + id
	end := func(state argonv1.BackupJobState) {
		j := proto.CloneOf(catalog.Named(&a.state().BackupJobs, id))
		j.State, j.Result, j.Warnings = state, "outcome", []string{"a\nforged"}
		a.must(a.parts.Store.Txn().Put(j).Commit(t.Context()))
	}
	waiting := make(chan result, 1)
	go func() { waiting <- runArgon(a.dir, "", strings.Fields(wait)...) }()
	a.expect("", wait+" --timeout 50ms", 1, "the job continues")
	end(record.JobSucceeded)
	if got, want := <-waiting, (result{0, "volume/data: outcome\n", `warning: a\u000aforged` + "\n"}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	end(record.JobFailed)
	a.expect("", wait, 1, "failed: outcome")
	a.expect("", wait+" -o json", 1, `"state": "BACKUP_JOB_STATE_FAILED"`)
	end(record.JobCanceled)
	a.expect("", wait, 1, "was canceled")
}

func TestApplyBackupTarget(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	_, s3 := backendtest.FakeS3(t).Bucket(t, false)
	target := func(fields string) string {
		return fmt.Sprintf("{kind: backup-target, name: s3, spec: {url: %q, endpoint: %q, caPem: %q}, %s}", s3.Spec.GetUrl(), s3.Spec.GetEndpoint(), s3.Spec.GetCaPem(), fields)
	}
	secrets := func(credentials, key string) string {
		return fmt.Sprintf("{kind: secret, name: login, value: %q}\n---\n{kind: secret, name: recovery, value: %s}\n---\n", credentials, key)
	}
	named := target("credentialsSecret: login, recoveryKeySecret: recovery")
	a.expect(target(""), "diff -f -", 2, "recoveryKeySecret is required")
	a.must(a.applyTwice(secrets("a:hunter1", sampleKey) + named))
	a.expect(secrets("a:hunter2", sampleKey)+named, applyStdin, 0, "change spec.credentials (redacted) → (redacted)")
	a.expect(named, applyStdin, 0, "nothing to change")
	a.expect(target(`credentials: "a:hunter2", recoveryKey: `+sampleKey), applyStdin, 0, "nothing to change")
	a.expect(secrets("a:hunter2", repo.NewKey().Encode())+named, applyStdin, 1, "cannot be changed")
	a.expect(`{kind: backup-target, name: s3, spec: {url: "s3://other/path"}}`, applyStdin, 1, "stored credentials are not sent")
	a.argon("", "secret", "rm", "login", "recovery")
	a.expect(named, "diff -f -", 0, "the stored value is kept")
	a.expect(named, "delete -f - --volumes --yes", 0, "must be removed individually")
	if text := a.argon("", "get", "backup-target", "-o", "yaml"); strings.Contains(text, "hunter") || strings.Contains(text, sampleKey) {
		t.Errorf("the export has a credential:\n%s", text)
	}
}
