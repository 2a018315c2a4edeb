package runc

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// processes returns the PIDs of all processes in the shim's namespace.
func processes() (map[int]bool, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	pids := map[int]bool{}
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids[pid] = true
		}
	}
	return pids, nil
}

// reapStrays kills and reaps the child processes whose PIDs are not in the "before" set. When runc
// fails halfway, it leaves such children to the shim without reporting their PIDs.
//
// A single unreaped child would keep the shim from ever seeing the container exit. The kernel
// reports the exit of a container's main process only after all other processes in its namespace
// have been reaped (zap_pid_ns_processes).
func reapStrays(before map[int]bool) error {
	for again := true; again; { // repeat, because a stray process may have forked in the meantime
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

// reap kills and reaps a process if it is a child, and reports whether it was.
func reap(pid int) bool {
	ended, err := unix.Wait4(pid, nil, unix.WNOHANG, nil)
	if err == nil && ended == 0 {
		_ = unix.Kill(pid, unix.SIGKILL)
		_, _ = unix.Wait4(pid, nil, 0, nil) // if the wait is interrupted, reapStrays retries
	}
	return err == nil
}
