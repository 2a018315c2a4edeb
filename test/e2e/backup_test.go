package e2e_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// backupCluster runs command lines on one server of a cluster that has a backup target.
type backupCluster struct {
	*harness.Cluster
	t      *testing.T
	s      *devcluster.Server
	target harness.BackupTarget
}

func newBackupCluster(t *testing.T, o devcluster.Options) *backupCluster {
	c := harness.Up(t, o)
	return &backupCluster{c, t, c.S(1), c.NewBackupTarget()}
}

// another starts a second cluster that knows only the target and its key.
func (c *backupCluster) another(o devcluster.Options) *backupCluster {
	next := harness.Up(c.t, o)
	next.Argon(next.S(1), "backup", "target", "add", "old", c.target.Dir, "--key-file", c.target.KeyFile, "--prune-schedule", "never")
	return &backupCluster{next, c.t, next.S(1), c.target}
}

func (c *backupCluster) do(line string, more ...string) string {
	c.t.Helper()
	return c.Argon(c.s, append(strings.Fields(line), more...)...)
}

func (c *backupCluster) job(line string, more ...string) *argonv1.BackupJob {
	c.t.Helper()
	return c.BackupJob(c.s, append(strings.Fields(line), more...)...)
}

func (c *backupCluster) fails(line, want string) {
	c.t.Helper()
	c.contains(c.ArgonFails(c.s, strings.Fields(line)...), want)
}

func (c *backupCluster) contains(got any, want string) {
	c.t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		c.t.Errorf("want %q in: %v", want, got)
	}
}

// fill overwrites the start of a volume, and of its expected content, with random data.
func (c *backupCluster) fill(volume string, data []byte) {
	c.t.Helper()
	rand.Read(data)
	writeVolume(c.t, c.Cluster, c.s, volume, data)
}

func (c *backupCluster) expectVolume(name string, want []byte) {
	c.t.Helper()
	if !bytes.Equal(content(c.t, c.Cluster, c.s, name), want) {
		c.t.Errorf("volume %s differs from its backup", name)
	}
}

// expectNoLeftovers waits until no snapshot, checkpoint or staged volume remains.
func (c *backupCluster) expectNoLeftovers() {
	c.t.Helper()
	c.Eventually("the jobs have left nothing behind", func() bool {
		res, err := client.Find[*argonv1.Volume](c.t.Context(), c.API(c.s), &argonv1.ListResourcesRequest{})
		return err == nil && !slices.ContainsFunc(res, func(view *argonv1.Volume) bool {
			v := view
			return len(v.GetStatus().GetSnapshots()) > 0 || v.GetStatus().GetBackupJobId()+v.GetStatus().GetCheckpointId() != ""
		})
	})
}

func (c *backupCluster) warnings() string {
	status, _ := c.Status(c.s)
	return strings.Join(status.GetWarnings(), "\n")
}

// TestBackupVolume covers incremental backups, restores, retention, damage and a second cluster.
func TestBackupVolume(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, devcluster.Options{Servers: 1})
	data := make([]byte, 16<<20)
	c.do("volume create data --size 16MiB --replicas 1")
	c.fill("data", data[:8<<20])
	c.contains(c.do("status"), "volume/data")
	first, firstData := c.job("create volume/data"), slices.Clone(data)
	c.expectNoLeftovers()
	c.fill("data", data[:4096])
	if second := c.job("create volume/data"); first.GetReadBytes() != 8<<20 || second.GetReadBytes() != 1<<20 {
		t.Errorf("the backups read %d and %d bytes, want 8 MiB and 1 MiB", first.GetReadBytes(), second.GetReadBytes())
	}

	c.fails("backup restore volume/data", "already exists")
	replaced := c.job("restore --replace", first.GetMeta().GetName())
	c.expectVolume("data", firstData)
	c.expectVolume(regexp.MustCompile(`data-\w{8}`).FindString(fmt.Sprint(replaced.GetWarnings())), data)

	other := c.another(devcluster.Options{Servers: 1})
	other.fails("backup target add wrong "+c.target.Dir+" --save-key "+filepath.Join(t.TempDir(), "key"), "does not match")
	other.job("restore volume/data")
	other.expectVolume("data", data)
	for _, cluster := range []*backupCluster{other, c} {
		cluster.do("backup policy create nightly --schedule @yearly --keep-last 1")
		cluster.do("backup policy run nightly")
		cluster.do("backup policy run nightly")
	}
	c.job("prune")
	if list := c.do("backup ls volume/data"); strings.Count(list, "volume/data") != 4 {
		t.Errorf("want two manual backups and one for each cluster's policy:\n%s", list)
	}
	checkDamageRepair(c)
	checkProjectNamesakes(c, other)
	c.expectNoLeftovers()
}

// checkProjectNamesakes expects a recovery to put nothing into another tenant's project of the same name.
func checkProjectNamesakes(c, other *backupCluster) {
	c.do("project create acme")
	c.do("--project acme secret set token --file", c.target.KeyFile)
	c.do("--project acme volume create ledger --size 1MiB --replicas 1")
	c.do("backup policy create acme --schedule @yearly --in-project acme")
	c.do("backup policy run acme")
	other.do("project create acme")
	other.fails("backup recover acme", "is not the project in the backup")
	other.do("project rm acme") // This fails unless the project is empty.
	other.job("recover acme")
	other.contains(other.do("--project acme secret ls"), "token")
	other.contains(other.do("--project acme volume ls"), "ledger")
}

func checkDamageRepair(c *backupCluster) {
	known, _ := c.target.Chunks(1 << 20)
	data := content(c.t, c.Cluster, c.s, "data")
	c.fill("data", data[:1<<20])
	id := c.job("create volume/data").GetMeta().GetName()
	chunks, _ := c.target.Chunks(1 << 20)
	must(c.t, os.Remove(slices.DeleteFunc(chunks, func(path string) bool { return slices.Contains(known, path) })[0]))

	c.fails("backup restore "+id+" --as partial", "--allow-damage")
	c.contains(c.job("restore --as partial --allow-damage", id).GetWarnings(), "bytes 0-1048575")
	c.expectVolume("partial", append(make([]byte, 1<<20), data[1<<20:]...))
	c.Eventually("the failed restore has the damage recorded", func() bool { return strings.Contains(c.warnings(), "1 damaged backup") })
	c.fails("backup verify", "bytes 0-1048575")
	c.job("create volume/data")
	c.job("verify")
	c.job("restore --as repaired", id)
	c.expectVolume("repaired", data)

	must(c.t, os.Rename(c.target.Dir, c.target.Dir+".away"))
	must(c.t, os.Mkdir(c.target.Dir, 0o700)) // like an empty mount point
	c.fails("backup create volume/data", "backup target offsite")
	c.contains(c.warnings(), "backup of volume/data to target offsite failed")
	must(c.t, errors.Join(os.Remove(c.target.Dir), os.Rename(c.target.Dir+".away", c.target.Dir)))
	c.do("backup policy set nightly --schedule", "@every 5s")
	c.Eventually("a scheduled backup clears the warning", func() bool { return !strings.Contains(c.warnings(), "backup") })
	c.do("backup policy rm nightly")
}

func uploading(j *argonv1.BackupJob) bool { return j.GetProgress().GetDoneBytes() > 0 }

// TestBackupServerLoss kills the server of a running backup. The job must resume elsewhere from the same
// snapshot, and the next backup must still be incremental.
func TestBackupServerLoss(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, devcluster.Options{Servers: 3})
	data := make([]byte, 8<<20)
	c.do("volume create data --size 8MiB")
	c.fill("data", data)
	j := c.AwaitBackupJob(c.s, c.job("create volume/data --bandwidth 64KiB --no-wait"), uploading)
	c.fails("volume rename data other", "a backup is in progress")
	c.do("backup job cancel", j.GetMeta().GetName())
	c.contains(c.AwaitBackupJob(c.s, j, nil).GetState(), "CANCELED")
	c.expectNoLeftovers()

	// The limit is in the target, so that the next attempt can run without it.
	c.do("backup target set offsite --bandwidth 64KiB")
	j, saved := c.AwaitBackupJob(c.s, c.job("create volume/data --no-wait"), uploading), slices.Clone(data)
	c.do("backup target set offsite --bandwidth 1GiB")
	c.fill("data", data[:4096])
	lost := c.ByID(c.s, j.GetServerId())
	must(t, lost.Kill(t.Context()))
	c.s = c.Other(lost.Name)
	if j = c.AwaitBackupJob(c.s, j, nil); j.GetState() != record.JobSucceeded || j.GetAttempt() < 2 {
		t.Fatalf("the job did not resume on another server: %v", j)
	}
	if next := c.job("create volume/data"); next.GetReadBytes() != 1<<20 {
		t.Errorf("the backup after the failover read %d bytes, want 1 MiB", next.GetReadBytes())
	}
	c.job("restore --as before", j.GetMeta().GetName())
	c.job("restore volume/data --as after")
	c.expectVolume("before", saved)
	c.expectVolume("after", data)
	c.expectNoLeftovers()
}

// TestBackupFaults kills the daemon or the whole server of a job at increasing delays after its start.
func TestBackupFaults(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, devcluster.Options{Servers: 3})
	data := make([]byte, 96<<20)
	c.do("volume create data --size 96MiB")
	for round, delay := range []time.Duration{0, 20, 50, 100, 200, 400} {
		interrupt := func(line string) string {
			j := c.AwaitBackupJob(c.s, c.job(line+" --no-wait"), func(j *argonv1.BackupJob) bool { return j.GetServerId() != "" })
			victim := c.ByID(c.s, j.GetServerId())
			time.Sleep(delay * time.Millisecond)
			must(t, victim.Kill(t.Context(), [][]devcluster.Part{nil, {devcluster.Daemon}}[round%2]...))
			c.s = c.Other(victim.Name)
			if j = c.AwaitBackupJob(c.s, j, nil); j.GetState() != record.JobSucceeded {
				t.Fatalf("round %d: %s: %v", round, line, j)
			}
			t.Logf("round %d: attempt %d: %s", round, j.GetAttempt(), j.GetResult())
			if round%2 == 0 {
				must(t, victim.Start(t.Context()))
			}
			must(t, c.WaitReady(t.Context()))
			c.Healthy(c.s, "data")
			return j.GetMeta().GetName()
		}
		c.fill("data", data[:64<<20])
		id := interrupt("create volume/data")
		interrupt("prune")
		name := fmt.Sprint("copy", round)
		interrupt("restore " + id + " --as " + name)
		c.expectVolume(name, data)
		c.expectNoLeftovers()
		c.do("backup rm --yes", id)
	}
}

// TestBackupMachine restores a machine with its memory, and then live.
func TestBackupMachine(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, devcluster.Options{Servers: 2})
	startCounter(t, c.Cluster, "2")
	nics := func(name string) string {
		view, err := c.Machine(c.s, name)
		must(t, err)
		return fmt.Sprint(view.GetSpec().GetNetworks())
	}
	before, addresses := guestReport(c.Cluster, c.s), nics(machine)
	c.job("create --memory machine/" + machine)
	c.expectNoLeftovers()
	c.fails("backup restore --replace machine/"+machine, "must be stopped")
	c.do("machine stop --force", machine)
	c.job("restore --replace machine/" + machine)
	if now := guestReport(c.Cluster, c.s); now.Boot != before.Boot {
		t.Error("the machine rebooted instead of resuming from its saved memory")
	}

	c.contains(c.job("create machine/"+machine).GetConsistency(), "CRASH")
	c.fails("backup restore --as twin --keep-addresses machine/"+machine, "has MAC address")
	c.contains(c.job("restore --as twin --stopped machine/"+machine).GetWarnings(), "port 8080")
	c.do("machine rm --force --yes", machine)
	c.job("restore --live machine/" + machine)
	if now := guestReport(c.Cluster, c.s); now.Found < before.Count || nics(machine) != addresses || nics("twin") == addresses {
		t.Errorf("found count %d, want at least %d; NICs are %s and %s, and were %s", now.Found, before.Count, nics(machine), nics("twin"), addresses)
	}
	c.expectNoLeftovers()
}

// TestBackupStaysIncremental checks that neither a live migration nor a restart causes a full read.
func TestBackupStaysIncremental(t *testing.T) {
	t.Parallel()
	c := newBackupCluster(t, devcluster.Options{Servers: 2})
	startCounter(t, c.Cluster, "2")
	guestReport(c.Cluster, c.s)
	full := c.job("create machine/" + machine).GetReadBytes()
	c.Migrate(c.s, machine, c.Other(c.Running(c.s, machine)))
	c.do("machine stop --force", machine)
	c.do("machine start", machine)
	before := guestReport(c.Cluster, c.s)
	if read := c.job("create machine/" + machine).GetReadBytes(); read > full/2 {
		t.Errorf("the second backup read %d of %d bytes", read, full)
	}
	c.do("machine rm --force --yes", machine)
	c.job("restore machine/" + machine)
	if now := guestReport(c.Cluster, c.s); now.Found < before.Count {
		t.Errorf("found count %d, want at least %d", now.Found, before.Count)
	}
}

// TestRestoreWithoutSpace restores into a cluster whose disk is too small.
func TestRestoreWithoutSpace(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := newBackupCluster(t, devcluster.Options{Servers: 1})
	c.do("volume create data --size 600MiB --replicas 1")
	writeVolume(t, c.Cluster, c.s, "data", bytes.Repeat([]byte{1}, 600<<20))
	c.job("create volume/data")
	small := c.another(devcluster.Options{Servers: 1, VolumeDisk: 512 << 20})
	small.fails("backup restore volume/data", "600 MiB")
	small.expectNoLeftovers()
}
