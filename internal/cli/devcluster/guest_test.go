package devcluster

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// TestFrozenGuest checks that a guest in a frozen cgroup is listed, does not count as executing,
// and can be killed.
func TestFrozenGuest(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("cgroups need root")
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	testFrozenGuest(t, string(mounts))
	if _, err := os.Stat("/sys/fs/cgroup/freezer/tasks"); err == nil {
		t.Run("cgroup v1", func(t *testing.T) {
			testFrozenGuest(t, strings.ReplaceAll(string(mounts), " - cgroup2 ", " - hidden "))
		})
	}
}

func testFrozenGuest(t *testing.T, mounts string) {
	c := newCluster(state{Servers: []serverState{{Name: "s1", Dir: t.TempDir()}}}, nil)
	s := c.servers[0]
	tree, err := cgroup.Open(cgroup.Options{Name: cgroup.ServerName(s.Dir), Mounts: mounts})
	if err != nil {
		t.Fatal(err)
	}
	defer tree.Close()
	if tree.Dirs().V2 == "" && tree.Dirs().V1["freezer"] == "" {
		t.Skip("needs root on a host with a writable cgroup freezer")
	}
	group, err := tree.Create("guest")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", "read line", "guest=web", "-S")
	cmd.Env, cmd.SysProcAttr = []string{markEnv + "=" + s.Dir}, &syscall.SysProcAttr{}
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	runtime.LockOSThread()
	err = group.Start(cmd.SysProcAttr, cmd.Start)
	runtime.UnlockOSThread()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := group.Destroy(); err != nil {
			t.Error(err)
		}
		_ = cmd.Wait() // The process was killed.
	}()
	guest := Guest{Server: s, PID: cmd.Process.Pid}
	listed := func() bool {
		found, err := c.MachineGuests("web")
		return err == nil && len(found) == 1 && found[0] == guest
	}
	waitUntil(t, listed)
	if !guest.Executing() {
		t.Error("a running guest does not count as executing")
	}

	if err := group.Freeze(); err != nil {
		t.Fatal(err)
	}
	if !listed() || guest.Executing() {
		t.Errorf("frozen guest: listed = %v, executing = %v, want true, false", listed(), guest.Executing())
	}
	if err := s.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if listed() || guest.Executing() {
		t.Error("the guest survived Kill")
	}
}
