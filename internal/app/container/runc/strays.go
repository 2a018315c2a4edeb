package runc

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// processes are the ids of all in the keeper's namespace.
func processes() (map[int]bool, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("listing processes: %w", err)
	}
	pids := map[int]bool{}
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids[pid] = true
		}
	}
	return pids, nil
}

// reapStrays ends the children that are not among those before, and waits for them. A runc that fails halfway leaves
// such to the keeper and does not name them. The kernel reports the end of a container's program only when all others
// in its namespace were waited for (zap_pid_ns_processes): with one stray left, that is never.
func reapStrays(before map[int]bool) error {
	for again := true; again; { // one may have started another meanwhile
		now, err := processes()
		if err != nil {
			return err
		}
		again = false
		for pid := range now {
			if !before[pid] && reap(pid) {
				again = true
			}
		}
	}
	return nil
}

// reap ends a process if it is a child, and reports whether it was.
func reap(pid int) bool {
	ended, err := unix.Wait4(pid, nil, unix.WNOHANG, nil)
	if err == nil && ended == 0 {
		_ = unix.Kill(pid, unix.SIGKILL)
		_, _ = unix.Wait4(pid, nil, 0, nil) // if this is interrupted, the next round finds it
	}
	return err == nil
}
