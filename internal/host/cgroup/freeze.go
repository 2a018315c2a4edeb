package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/procstat"
)

// This file uses the cgroup freezer (Documentation/admin-guide/cgroup-v2.rst, "cgroup.freeze").
// Unlike SIGSTOP, a freeze covers all descendants, and a frozen process can neither observe nor undo
// it.

// ErrNoFreezer is returned when neither cgroup v2 nor the v1 freezer controller is available.
var ErrNoFreezer = errors.New("the cgroup freezer is unavailable")

// Freeze freezes the group's processes. It does not wait for threads that are inside a system call,
// but the kernel stops each of them before it returns to user space. The I/O group keeps running,
// so that pending disk I/O can complete.
func (g *Group) Freeze() error { return g.setFrozen(true) }

// Thaw undoes Freeze.
func (g *Group) Thaw() error { return g.setFrozen(false) }

// Freeze freezes all groups of the tree, independently of whether each group is frozen itself.
func (t *Tree) Freeze() error { return (&Group{tree: t}).Freeze() }

// Thaw undoes Tree.Freeze. Groups that were frozen individually stay frozen.
func (t *Tree) Thaw() error { return (&Group{tree: t}).Thaw() }

func (g *Group) setFrozen(frozen bool) error {
	v2, v1 := "0", "THAWED"
	if frozen {
		v2, v1 = "1", "FROZEN"
	}
	switch dirs := g.tree.dirs; {
	case dirs.V2 != "":
		return write(filepath.Join(dirs.V2, g.name), "cgroup.freeze", v2)
	case dirs.V1[freezer] != "":
		return write(filepath.Join(dirs.V1[freezer], g.name), "freezer.state", v1)
	case frozen:
		return ErrNoFreezer
	}
	return nil
}

// Runnable reports whether any thread of the group is running or waiting for a CPU. After Freeze,
// such a thread is still executing kernel code. A thread that is blocked on a stalled disk is not
// runnable, although the kernel does not count it as frozen.
func (g *Group) Runnable() (bool, error) {
	pids, err := processes(filepath.Join(g.tree.anyDir(), g.name))
	if err != nil {
		return false, ignoreNotExist(err)
	}
	var threads []procstat.State
	for _, pid := range pids {
		threads = append(threads, procstat.Threads(pid)...)
	}
	delegated, err := g.delegatedThreads()
	for _, id := range delegated {
		if s, err := procstat.StatusOf(id); err == nil { // The thread may have exited.
			threads = append(threads, s.State)
		}
	}
	return slices.Contains(threads, 'R'), err
}

// KillRunnable kills each group that has a runnable thread, or whose threads cannot be listed. In a
// frozen tree, these are the groups for which the freeze cannot be shown to hold.
func (t *Tree) KillRunnable() error {
	return t.eachGroup(func(g *Group) error {
		if runnable, err := g.Runnable(); err == nil && !runnable {
			return nil
		}
		return ignoreNotExist(g.Kill())
	})
}

// AbortStarts aborts each Group.Start of the process with PID parent that is stuck in the frozen
// tree. The start fails, or its process is killed before it has executed its program.
//
// Go forks with vfork semantics, and the forking thread cannot be preempted until the child has
// called execve. A child that is frozen before then blocks its whole parent, at the latest at the
// next garbage collection.
func (t *Tree) AbortStarts(parent int) error {
	return t.eachGroup(func(g *Group) error { return ignoreNotExist(g.abortStart(parent)) })
}

func (g *Group) abortStart(parent int) error {
	pids, err := processes(filepath.Join(g.tree.anyDir(), g.name))
	started := func(pid int) bool {
		s, err := procstat.Read(pid)
		return pid != parent && (err != nil || s.Parent != parent || !s.BeforeExec)
	}
	switch {
	case err != nil || len(pids) == 0 || slices.ContainsFunc(pids, started):
		return err
	case g.tree.dirs.V2 != "":
		return g.kill()
	}
	return g.abortStartV1(parent)
}

// abortStartV1 aborts a start under the v1 freezer, which also freezes the forking thread and keeps
// a killed child from exiting. Both must therefore leave the freezer cgroup. The thread is first
// forbidden to fork, because its child would be outside the freezer's reach.
func (g *Group) abortStartV1(parent int) error {
	dirs := g.tree.dirs.V1
	if dirs[pidsController] == "" {
		return fmt.Errorf("abort the start of %s: the pids controller is unavailable", g.name)
	}
	if err := write(filepath.Join(dirs[pidsController], g.name), "pids.max", "0"); err != nil {
		return err
	}
	tasks, err := readIDs(filepath.Join(dirs[freezer], g.name), "tasks")
	if err != nil {
		return err
	}
	for _, id := range tasks {
		if unix.Tgkill(parent, id, 0) != nil { // The task is the child, not a thread of the parent.
			if err := ignoreESRCH(unix.Kill(id, unix.SIGKILL)); err != nil {
				return fmt.Errorf("kill process %d: %w", id, err)
			}
		}
		if err := ignoreESRCH(write(filepath.Dir(dirs[freezer]), "tasks", strconv.Itoa(id))); err != nil {
			return err
		}
	}
	return nil
}

// Frozen reports whether a process is in a cgroup that has been told to freeze, or in a child of
// such a cgroup. It returns false if the process has exited.
func Frozen(pid int) bool {
	self, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil || len(self) == 0 {
		return false
	}
	own, err := find(Options{Self: string(self)})
	if err != nil {
		return false
	}
	holds := func(dir, name, prefix string) bool {
		value, _ := os.ReadFile(filepath.Join(dir, name)) // The root cgroup has no such file.
		return dir != "" && strings.HasPrefix(string(value), prefix)
	}
	return holds(own.v2, "cgroup.freeze", "1") || own.v2 != "" && holds(filepath.Dir(own.v2), "cgroup.freeze", "1") ||
		holds(own.v1[freezer], "freezer.state", "FR") // FREEZING or FROZEN
}
