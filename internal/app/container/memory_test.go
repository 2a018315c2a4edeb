package container_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// memoryCgroup returns the path of a process's cgroup in the hierarchy that limits memory.
func memoryCgroup(t *testing.T, pid string) string {
	t.Helper()
	data, err := os.ReadFile("/proc/" + pid + "/cgroup")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, v1 := strings.Cut(string(data), ":memory:")
	if !v1 {
		_, rest, _ = strings.Cut(string(data), "0::")
	}
	path, _, _ := strings.Cut(rest, "\n")
	return path
}

// descendants returns the PIDs of all processes below a process.
func descendants(pid string) (pids []string) {
	lists, _ := filepath.Glob("/proc/" + pid + "/task/*/children")
	for _, list := range lists {
		children, _ := os.ReadFile(list) // the thread may have exited
		for child := range strings.FieldsSeq(string(children)) {
			pids = append(append(pids, child), descendants(child)...)
		}
	}
	return pids
}

// When a container fills its memory with dirty pages, the processes that write those pages back to
// the volume must not be blocked.
func TestVolumeUnderMemoryPressure(t *testing.T) {
	h := newHost(t)
	_, socket := newVolume(t)
	s := shell("dd if=/dev/zero of=/dev/shm/x bs=1M count=56; for i in 1 2; do dd if=/dev/zero of=/data/x bs=1M count=44 || exit; done; sync -d /data/x")
	s.ID, s.Root, s.Limits = "a", h.root, cgroup.Limits{MemoryBytes: 100 << 20}
	s.Mounts = []container.Mount{{Source: socket, Target: "/data"}}
	c, err := h.Create(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}

	// Check the cgroups before the first write. If they are wrong, the write causes a deadlock that
	// outlives the test.
	shimPID := fmt.Sprint(c.PID())
	limited, helpers := memoryCgroup(t, shimPID), 0
	for _, pid := range descendants(shimPID) {
		cmdline, _ := os.ReadFile("/proc/" + pid + "/cmdline")
		isHelper := strings.Contains(string(cmdline), "\x00setup\x00")
		if isHelper {
			helpers++
		}
		if group := memoryCgroup(t, pid); h.limits && (group == limited) == isHelper {
			t.Errorf("%q is in the memory cgroup %s; the container's is %s", cmdline, group, limited)
		}
	}
	if helpers == 0 || t.Failed() {
		t.Fatalf("found %d processes that serve the volume", helpers)
	}

	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	// cgroup v1 does not throttle writers, and may kill a writer or the shim instead.
	if exit := wait(t, c); exit.Code != 0 && !exit.OutOfMemory && exit.Signal != "SIGKILL" {
		t.Errorf("exit: %+v: %s", exit, h.log(t, "a"))
	}
	for _, root := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/memory"} {
		if _, err := os.Stat(root + limited + "@io"); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the I/O cgroup was not removed: %v", err)
		}
	}
}
