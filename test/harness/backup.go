package harness

import (
	"os"
	"path/filepath"

	"google.golang.org/protobuf/encoding/protojson"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// BackupTarget is a backup repository in a temporary directory. It outlives the clusters that use it.
type BackupTarget struct{ Dir, KeyFile string }

// NewBackupTarget creates a repository, and adds it to the cluster as "offsite".
func (c *Cluster) NewBackupTarget(flags ...string) BackupTarget {
	c.T.Helper()
	t := BackupTarget{c.T.TempDir(), filepath.Join(c.T.TempDir(), "key")}
	c.Argon(c.S(1), append([]string{
		"backup", "target", "add", "offsite", t.Dir, "--save-key", t.KeyFile, "--verify-schedule", "never",
		"--prune-schedule", "never",
	}, flags...)...)
	return t
}

// Chunks returns the paths of the repository's chunks that have at least minSize bytes, and their total size.
func (t BackupTarget) Chunks(minSize int64) (paths []string, size int64) {
	all, _ := filepath.Glob(filepath.Join(t.Dir, "chunks", "*", "*"))
	for _, path := range all {
		if info, err := os.Stat(path); err == nil && info.Size() >= minSize {
			paths, size = append(paths, path), size+info.Size()
		}
	}
	return paths, size
}

// BackupJob runs an "argon backup" command that prints one job, and returns the job.
func (c *Cluster) BackupJob(s *devcluster.Server, args ...string) *argonv1.BackupJob {
	c.T.Helper()
	j, out := &argonv1.BackupJob{}, c.Argon(s, append(append([]string{"backup"}, args...), "-o", "json")...)
	if err := protojson.Unmarshal([]byte(out), j); err != nil {
		c.T.Fatalf("parse job: %v\n%s", err, out)
	}
	return j
}

// AwaitBackupJob waits until a job has ended or satisfies the condition, which may be nil.
func (c *Cluster) AwaitBackupJob(s *devcluster.Server, j *argonv1.BackupJob, condition func(*argonv1.BackupJob) bool) *argonv1.BackupJob {
	c.T.Helper()
	name := j.GetMeta().GetName()
	c.Eventually("job "+name+" advances", func() bool {
		res, err := c.API(s).Backups.GetBackupJob(c.T.Context(), &argonv1.GetBackupJobRequest{Name: name})
		if err != nil {
			return false
		}
		j = res.GetJob()
		return !record.JobActive(j) || condition != nil && condition(j)
	})
	return j
}
