package e2e_test

import (
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/test/harness"
)

// guestReport polls the guest's counter through server s until it responds.
func guestReport(c *harness.Cluster, s *devcluster.Server) counter.Report {
	c.T.Helper()
	h := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DialContext: c.DialContext, DisableKeepAlives: true}}
	var r counter.Report
	c.Eventually("the guest responds", func() bool {
		var err error
		r, err = counter.Fetch(c.T.Context(), h, "http://"+net.JoinHostPort(s.Address, "8080")+"/")
		return err == nil
	})
	return r
}

// writeDiskMarker writes the given word to an unused sector of the guest's disk.
func writeDiskMarker(con *harness.Console, word string) {
	con.Send("echo " + word + " | dd of=/dev/vda2 bs=512 seek=40 conv=sync,fsync,notrunc 2>/dev/null && echo wrote $((6 * 7)) " + word + "\n")
	con.Expect("wrote 42 " + word)
}

// getCheckpoint fetches the named checkpoint from server s.
func getCheckpoint(c *harness.Cluster, s *devcluster.Server, name string) *argonv1.CheckpointView {
	c.T.Helper()
	res, err := c.API(s).Checkpoints.GetCheckpoint(c.T.Context(), &argonv1.GetCheckpointRequest{Name: name})
	must(c.T, err)
	return res.GetCheckpoint()
}

// enableLiveSave allows the memory of sandboxed guests to be saved while they keep running, as
// described in docs/how-to/checkpoints.md.
func enableLiveSave(t *testing.T) {
	t.Helper()
	const path = "/proc/sys/vm/unprivileged_userfaultfd"
	old, err := os.ReadFile(path)
	if err != nil || os.WriteFile(path, []byte("1\n"), 0) != nil {
		t.Log("cannot enable unprivileged userfaultfd; guests may be paused while their memory is saved")
		return
	}
	t.Cleanup(func() { _ = os.WriteFile(path, old, 0) })
}

// TestCheckpoints covers the main uses of checkpoints and suspend.
func TestCheckpoints(t *testing.T) {
	enableLiveSave(t)
	runScenarios(t, devcluster.Options{Servers: 3}, "2",
		machineScenario{"resume from a checkpoint", resumesFromCheckpoint},
		machineScenario{"suspend and resume", suspendedAndResumed},
		machineScenario{"resume after server failure", lostAndResumed}, // runs last because it does not restore the failover policy
	)
}

// resumesFromCheckpoint takes a checkpoint of a guest that keeps incrementing a counter. It later
// restores the checkpoint on another server. The restored guest must have the same boot ID as
// before. Its counter and disk contents must be as they were at the checkpoint.
func resumesFromCheckpoint(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	other := c.Other(home.Name)
	before := guestReport(c, other)
	writeDiskMarker(c.Console(other, machine), "THEN")
	c.Argon(other, "machine", "checkpoint", machine, "--name", "then")
	writeDiskMarker(c.Console(other, machine), "LATER")
	v := getCheckpoint(c, other, "then")
	t.Logf("guest was paused for %.1f ms; %d MiB of memory stored as %d MiB; %s",
		v.GetCheckpoint().GetPause().AsDuration().Seconds()*1000, v.GetCheckpoint().GetMemoryBytes()>>20, v.GetCheckpoint().GetStoredBytes()>>20, v.GetCheckpoint().GetPauseReason())
	after := guestReport(c, other)
	if after.Boot != before.Boot || after.Count < before.Count {
		t.Errorf("guest did not keep running: %+v, then %+v", before, after)
	}
	if out := c.Argon(other, "volume", "ls"); strings.Contains(out, "memory-") {
		t.Errorf("volume ls lists checkpoint volumes:\n%s", out)
	}
	w := c.Watch(port, other)
	awaitCount(c, w, 20)
	last := w.Highest()
	w.Stop()
	c.Argon(other, "machine", "stop", machine, "--force")

	target := c.Other(c.ByID(other, v.GetCheckpoint().GetServerId()).Name)
	start := time.Now()
	c.Argon(other, "machine", "resume", machine, "--from", "then", "--on", target.Name)
	t.Logf("resuming on another server took %v", time.Since(start))
	now := guestReport(c, other)
	if now.Boot != before.Boot || now.Count < before.Count || now.Count >= last+20 || now.Found != before.Found {
		t.Errorf("guest reported %+v at the checkpoint and %+v after the restore; its highest count was %d", before, now, last)
	}
	if on := c.Running(other, machine); on != target.Name {
		t.Errorf("machine runs on %s, want %s", on, target.Name)
	}
	awaitSingleGuest(c)

	// After a reboot, the disk must have the contents of the checkpoint.
	c.Argon(other, "machine", "stop", machine, "--force")
	c.Argon(other, "machine", "start", machine)
	if boot := guestReport(c, other); boot.Boot == now.Boot {
		t.Error("guest did not reboot")
	}
	con := c.Console(other, machine)
	con.Send("echo it is $(dd if=/dev/vda2 bs=512 skip=40 count=1 2>/dev/null | tr -d '\\0')\n")
	con.Expect("it is THEN")
	c.Argon(other, "checkpoint", "rm", "then")
	c.Eventually("the checkpoint is fully removed", func() bool {
		return !strings.Contains(c.Argon(other, "checkpoint", "ls")+c.Argon(other, "volume", "ls", "--all"), "then") &&
			!strings.Contains(c.Argon(other, "snapshot", "ls"), "checkpoint-")
	})
}

// suspendedAndResumed suspends a machine, which ends its guest process and frees the server's
// memory. The machine must resume where it stopped even if that server has failed meanwhile, and
// the saved memory must then be removed.
func suspendedAndResumed(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	other := c.Other(home.Name)
	before := guestReport(c, other)
	c.Argon(other, "machine", "suspend", machine)
	if n := countGuests(c); n != 0 {
		t.Errorf("%d guests are running for a suspended machine, want 0", n)
	}
	for args, want := range map[string]string{
		"machine start " + machine:                      "is suspended",
		"machine stop " + machine:                       "memory would be lost",
		"machine suspend " + machine:                    "is suspended",
		"machine checkpoint " + machine:                 "is suspended",
		"machine resume " + machine + " --from nothing": "does not exist",
		"machine resume " + machine + " --on nowhere":   "does not exist",
	} {
		if got := c.ArgonFails(other, strings.Fields(args)...); !strings.Contains(got, want) {
			t.Errorf("argon %s: %s", args, got)
		}
	}
	must(t, home.Kill(t.Context()))
	start := time.Now()
	c.Argon(other, "machine", "resume", machine)
	t.Logf("resuming on another server took %v", time.Since(start))
	now := guestReport(c, other)
	if now.Boot != before.Boot || now.Count < before.Count {
		t.Errorf("guest reported %+v before the suspend and %+v after the resume", before, now)
	}
	must(t, home.Start(t.Context()))
	c.Alive(other, home)
	awaitSingleGuest(c)
	c.Eventually("the saved memory is removed", func() bool {
		return !strings.Contains(c.Argon(other, "volume", "ls", "--all"), "memory-")
	})
	if got := c.ArgonFails(other, "machine", "resume", machine); !strings.Contains(got, "is not suspended") {
		t.Error(got)
	}
}

// lostAndResumed kills the server of a machine whose failover policy is "resume". The machine must
// resume from its last checkpoint, with the same boot ID, and with the counter value and disk
// contents that it had at the checkpoint.
func lostAndResumed(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	other := c.Other(home.Name)
	guestReport(c, other) // wait for boot
	countEvents := func(what string) int { return strings.Count(c.Argon(other, "events", "--limit", "1000"), what) }
	taken, resumed := countEvents("checkpoint-taken"), countEvents("machine-resumed-from")
	c.Argon(other, "machine", "set", machine, "--on-failure", "resume", "--checkpoint-interval", "10s", "--keep", "2")
	var last *argonv1.CheckpointView
	c.Eventually("three checkpoints were taken, and two are kept", func() bool {
		res, err := c.API(other).Checkpoints.ListCheckpoints(t.Context(), &argonv1.ListCheckpointsRequest{Machine: machine})
		must(t, err)
		ready := 0
		for _, v := range res.GetCheckpoints() {
			if v.GetUnusableReason() == "" {
				last = v
				ready++
			}
		}
		return ready == 2 && countEvents("checkpoint-taken") >= taken+3
	})
	t.Logf("the last checkpoint paused the guest for %.1f ms", last.GetCheckpoint().GetPause().AsDuration().Seconds()*1000)
	c.Argon(other, "machine", "set", machine, "--checkpoint-interval", "0s")
	before := guestReport(c, other)
	w := c.Watch(port, other)
	awaitCount(c, w, 30)
	lost := w.Highest()
	w.Stop()
	must(t, home.Kill(t.Context()))
	c.Running(other, machine, home.Name)
	now := guestReport(c, other)
	if now.Boot != before.Boot || now.Count >= lost+30 {
		t.Errorf("guest reported %+v and counted to %d before the failure, and reports %+v now", before, lost, now)
	}
	must(t, home.Start(t.Context()))
	c.Alive(other, home)
	awaitSingleGuest(c)
	if countEvents("machine-resumed-from") == resumed {
		t.Error("no machine-resumed-from event was recorded")
	}
}

// TestCloneFromCheckpoint resumes a clone from a checkpoint while the original keeps running.
func TestCloneFromCheckpoint(t *testing.T) {
	enableLiveSave(t)
	c := harness.Up(t, devcluster.Options{Servers: 2})
	home := startCounter(t, c, "2")
	guestReport(c, home) // wait for boot
	c.Argon(home, "machine", "checkpoint", machine, "--name", "then")
	for args, want := range map[string]string{
		"machine checkpoint " + machine + " --name then":                  "already exists",
		"machine checkpoint " + machine + " --name Then":                  "use 1 to 63",
		"machine clone " + machine + " " + machine + " --checkpoint then": "already exists",
		"machine resume " + machine + " --from then":                      "stop it first",
		"volume rm " + memoryVolumeName(c, home, "then"):                  "is removed with it",
		"volume connect " + memoryVolumeName(c, home, "then"):             "is removed with it",
	} {
		if got := c.ArgonFails(home, strings.Fields(args)...); !strings.Contains(got, want) {
			t.Errorf("argon %s: %s", args, got)
		}
	}
	c.Argon(home, "machine", "clone", machine, "twin", "--checkpoint", "then")
	con := c.Console(home, "twin")
	con.Send("cat /proc/sys/kernel/random/boot_id\n")
	con.Expect(guestReport(c, home).Boot)
	if n := countGuests(c); n != 2 {
		t.Errorf("%d guests are running, want 2", n)
	}
}

// memoryVolumeName returns the name of the volume that holds a checkpoint's memory.
func memoryVolumeName(c *harness.Cluster, s *devcluster.Server, checkpoint string) string {
	return "memory-" + strings.ToLower(getCheckpoint(c, s, checkpoint).GetCheckpoint().GetMeta().GetId())
}

// TestDamagedCheckpoint corrupts one byte of a checkpoint's saved memory on disk. The resulting
// error must say that the saved data is damaged. No guest may start, and the machine's
// disk must be unchanged.
func TestDamagedCheckpoint(t *testing.T) {
	c := harness.Up(t, devcluster.Options{Servers: 1})
	home := startCounter(t, c, "1")
	c.Argon(home, "machine", "checkpoint", machine, "--name", "then")
	id := getCheckpoint(c, home, "then").GetCheckpoint().GetMemoryVolumeId()
	w := c.Watch(port, home)
	awaitCount(c, w, 20)
	last := w.Highest()
	w.Stop()
	c.Argon(home, "machine", "stop", machine)
	corruptReplicaByte(t, home.Dir, id, 2000) // a small offset, because frames may compress well
	got := c.ArgonFails(home, "machine", "resume", machine, "--from", "then")
	const want = "no in-sync replica is intact: data does not match its checksum"
	if out := c.Argon(home, "events", "--limit", "50"); !strings.Contains(got, want) || !strings.Contains(out, want) {
		t.Errorf("the error and the events must both report the damage: %s\n%s", got, out)
	}
	if n := countGuests(c); n != 0 {
		t.Errorf("%d guests are running, want 0", n)
	}
	c.Argon(home, "machine", "start", machine)
	if now := guestReport(c, home); now.Found < last {
		t.Errorf("count on disk is %d, want at least %d", now.Found, last)
	}
}

// corruptReplicaByte flips a bit directly in the data file of a volume's replica.
func corruptReplicaByte(t *testing.T, dir, volumeID string, at int64) {
	t.Helper()
	found := 0
	must(t, filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.Contains(path, volumeID) || !strings.Contains(filepath.Base(path), "data") {
			return nil
		}
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		b := make([]byte, 1)
		if _, err := f.ReadAt(b, at); err != nil {
			return nil // the file is too short to be the data file
		}
		found++
		b[0] ^= 1
		_, err = f.WriteAt(b, at)
		return err
	}))
	if found != 1 {
		t.Fatalf("found %d data files for the memory volume, want 1", found)
	}
}
