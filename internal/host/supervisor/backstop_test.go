package supervisor

import (
	"cmp"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// freezeDuringFork freezes the parent cgroup as the backstop does, and has the supervisor fork a
// guest into it. It returns a function that reports whether the fork is still stuck.
func (w *harness) freezeDuringFork() (stuck func() bool) {
	w.t.Helper()
	var dirs cgroup.Dirs
	if err := json.Unmarshal([]byte(w.command("groups")), &dirs); err != nil {
		w.t.Fatal(err)
	}
	tree := cgroup.Join(dirs)
	if err := tree.Freeze(); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = tree.Thaw() })
	w.must("begin new")
	stuck = func() bool {
		pids, _ := os.ReadFile(filepath.Join(cmp.Or(dirs.V2, dirs.V1["freezer"]), "new", "cgroup.procs"))
		return len(pids) > 0
	}
	w.waitUntil("the fork is stuck", stuck)
	return stuck
}

// A fork into the frozen parent cgroup is aborted, and costs no running guest its life.
func TestBackstopAbortsFork(t *testing.T) {
	t.Setenv("GOMAXPROCS", "1") // A stuck vfork then blocks the supervisor without a garbage collection.
	forEachKillMethod(t, func(_ *testing.T, w *harness, groups bool) {
		if !groups {
			return // There is no backstop without cgroups.
		}
		w.must("ready")
		w.must("deadline 1h")
		guest, exempt := w.must("start a"), w.must("start b")
		w.must("permit b 1h")
		stuck := w.freezeDuringFork()
		w.signal(w.cmd.Process.Pid, unix.SIGSTOP) // Under cgroup v1, the supervisor does not always block.
		w.must("expire 1s")
		w.waitUntil("the fork is aborted", func() bool { return !stuck() })
		w.signal(w.cmd.Process.Pid, unix.SIGCONT)
		w.waitFrozen(exempt, false)
		w.must("done new")
		w.waitUntil("the supervisor has frozen the guest", func() bool { return w.command("frozen") == "a" })
		w.waitFrozen(guest, true)
	})
}

// When the supervisor stays silent, the backstop kills a guest only if the freeze does not hold.
func TestBackstopKillsOnlyRunnableGuests(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	tree, err := cgroup.Open(groupsOf(dir))
	must(err)
	defer tree.Close()
	thread := proc.NewThread()
	defer thread.Close()
	guests := proc.New(proc.Options{Thread: thread, Tree: tree, Allowed: func() error { return nil }, OnExit: func(proc.Exit) {}, Log: slog.New(slog.DiscardHandler)})
	defer guests.Close()
	pids := map[string]int{}
	for _, id := range []string{"frozen", "escaped"} {
		start, err := guests.Reserve(id)
		must(err)
		pids[id], err = start(proc.Process{ID: id, Path: "sh", Args: []string{"-c", "while :; do :; done"}, Dir: dir, LogPath: filepath.Join(dir, "log")})
		must(err)
	}
	must(guests.Freeze("frozen")) // The other guest stands in for a freeze that has no effect.
	w := &harness{t: t}
	w.waitUntil("the frozen guest has left the CPU", func() bool {
		runnable, err := guests.Runnable("frozen")
		return err == nil && !runnable
	})

	answered, timedOut := make(chan error), make(chan time.Time)
	go func() {
		timedOut <- time.Time{}
		answered <- nil
	}()
	must(superviseFreeze(tree, os.Getpid(), answered, timedOut))
	w.waitExited(pids["escaped"])
	must(guests.Thaw("frozen"))
	w.waitUntil("the guest that did freeze runs again", func() bool {
		runnable, err := guests.Runnable("frozen")
		return err == nil && runnable
	})
}
