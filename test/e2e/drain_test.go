package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/test/harness"
)

// TestLimitsAndDrain changes the limits of a running machine and then drains its server. The
// machine must keep running on another server.
func TestLimitsAndDrain(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3})
	home := startCounter(t, c, "2")
	other := c.Other(home.Name)
	w := c.Watch(port, other)
	awaitCount(c, w, 5)
	guest := guestPIDs(t, home)

	if line := c.ArgonFails(other, "machine", "set", machine, "--cpu-cap", "150%"); !strings.Contains(line, "at most 100") {
		t.Errorf("CPU limit above the vCPU count: %s", line)
	}
	if line := c.ArgonFails(other, "machine", "set", machine, "--memory", "1TiB"); !strings.Contains(line, "memory free") {
		t.Errorf("more memory than any server has: %s", line)
	}
	c.Argon(other, "machine", "set", machine, "--cpu-cap", "80%", "--disk-iops", "500", "--network-rate", "10MiB")
	if strings.Contains(c.Argon(home, "server", "show", home.Name), "limits on processors") {
		c.Eventually("the guest's CPU limit is applied", func() bool { return cpuCap(t, home, guest[0]) == "80000" })
	}
	awaitCount(c, w, 5)
	if now := guestPIDs(t, home); len(now) != 1 || now[0] != guest[0] {
		t.Errorf("guest PID changed from %v to %v", guest, now)
	}

	evacuates(t, c, home, w)

	if line := c.ArgonFails(other, "server", "rm", home.Name); !strings.Contains(line, "server drain "+home.Name) {
		t.Errorf("removing a server in use: %s", line)
	}
	if line := c.ArgonFails(other, "server", "drain", home.Name); !strings.Contains(line, "not confirmed") {
		t.Errorf("unconfirmed drain: %s", line)
	}
	boot := lastBoot(t, w)
	c.Argon(other, "server", "drain", home.Name, "--yes", "--timeout", "3m")
	if on := c.Running(other, machine); on == home.Name {
		t.Errorf("machine runs on drained server %s", on)
	}
	awaitSingleGuest(c)
	awaitCount(c, w, 5)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s:\n%s", boot, now, c.Argon(other, "events"))
	}
	c.Argon(other, "server", "activate", home.Name)
	if out := c.Argon(other, "server", "ls"); strings.Contains(out, "drain") {
		t.Errorf("a server is still drained after activation:\n%s", out)
	}
}

// evacuates tests the evacuation of a server that holds a replica of a machine's disk but does not
// run the machine. The guest must keep running with the replacement replica.
func evacuates(t *testing.T, c *harness.Cluster, home *devcluster.Server, w *harness.Watcher) {
	t.Helper()
	boot, guest := lastBoot(t, w), guestPIDs(t, home)
	far := replicaElsewhere(t, c, home)
	c.Argon(home, "server", "drain", far.Name, "--evacuate", "--yes", "--timeout", "3m")
	v, err := c.Volume(home, machine)
	must(t, err)
	for _, r := range v.GetStatus().GetReplicas() {
		if r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC || c.ByID(home, r.GetServerId()) == far {
			t.Errorf("after evacuating %s: %v", far.Name, r)
		}
	}
	if len(v.GetStatus().GetReplicas()) != 2 || v.GetStatus().GetAttachment() == nil {
		t.Errorf("after evacuating %s: %v", far.Name, v)
	}
	if files, err := filepath.Glob(filepath.Join(far.Dir, "volumes", v.GetMeta().GetId(), "*")); err != nil || len(files) > 0 {
		t.Errorf("%s still has files %v (error %v)", far.Name, files, err)
	}
	awaitCount(c, w, 5)
	if now := guestPIDs(t, home); lastBoot(t, w) != boot || !slices.Equal(now, guest) {
		t.Errorf("guest was restarted: PID %v, then %v", guest, now)
	}
	c.Argon(home, "server", "activate", far.Name)
}

// cpuCap returns a guest's cgroup CPU quota, in microseconds per 100 ms period.
func cpuCap(t *testing.T, s *devcluster.Server, pid int) string {
	t.Helper()
	for line := range strings.Lines(procFile(t, pid, "cgroup")) {
		_, path, _ := strings.Cut(strings.TrimSpace(line), cgroup.ServerName(s.Dir))
		for _, file := range []string{
			fmt.Sprintf("/sys/fs/cgroup/cpu/%s%s/cpu.cfs_quota_us", cgroup.ServerName(s.Dir), path),
			fmt.Sprintf("/sys/fs/cgroup/cpu,cpuacct/%s%s/cpu.cfs_quota_us", cgroup.ServerName(s.Dir), path),
			fmt.Sprintf("/sys/fs/cgroup%s/cpu.max", strings.TrimPrefix(strings.TrimSpace(line), "0::")),
		} {
			if data, err := os.ReadFile(file); err == nil && path != "" {
				return strings.Fields(string(data))[0]
			}
		}
	}
	return ""
}
