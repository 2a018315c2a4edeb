package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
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
	return slices.ContainsFunc(pids, func(pid int) bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // The pattern is valid.
		return slices.ContainsFunc(threads, func(path string) bool {
			stat, err := os.ReadFile(path)
			return err == nil && stateOf(stat) == "R"
		})
	}), nil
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
