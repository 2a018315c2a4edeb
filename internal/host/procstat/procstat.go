// Package procstat reads the status of processes and threads from /proc; see proc_pid_stat(5).
package procstat

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Stat holds selected fields of /proc/PID/stat.
type Stat struct {
	// State is a letter such as 'R' (runnable), 'D' (blocked) or 'T' (stopped by a signal).
	State  byte
	Parent int
	// BeforeExec is true for a process that has not called execve(2) since it was forked.
	BeforeExec bool
	// StartTime is when the process started, in clock ticks since boot.
	StartTime uint64
}

// Exited reports whether the process has exited and only waits to be reaped.
func (s Stat) Exited() bool { return s.State == 'Z' || s.State == 'X' }

// Read returns the status of a process. If there is no such process, the error wraps os.ErrNotExist
// or ESRCH.
func Read(pid int) (Stat, error) { return readFile(fmt.Sprintf("/proc/%d/stat", pid)) }

// Thread is like Read for one thread.
func Thread(id int) (Stat, error) { return readFile(fmt.Sprintf("/proc/%d/task/%[1]d/stat", id)) }

// Threads returns the status of each thread of a process. It omits threads that cannot be read,
// normally because they have just exited.
func Threads(pid int) (threads []Stat) {
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // The pattern is valid.
	for _, path := range paths {
		if s, err := readFile(path); err == nil {
			threads = append(threads, s)
		}
	}
	return threads
}

func readFile(path string) (Stat, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return Stat{}, err
	}
	s, err := parse(data)
	if err != nil {
		return Stat{}, fmt.Errorf("parse %s: %w", path, err)
	}
	return s, nil
}

// forkNoExec is the kernel's process flag PF_FORKNOEXEC.
const forkNoExec = 0x40

func parse(data []byte) (Stat, error) {
	// These are the field numbers in proc_pid_stat(5). Field 2, the command name, is in parentheses
	// and may contain any character.
	const state, parent, flags, startTime = 3, 4, 9, 22
	fields := strings.Fields(string(data[bytes.LastIndexByte(data, ')')+1:]))
	if len(fields) <= startTime-state || len(fields[0]) != 1 {
		return Stat{}, fmt.Errorf("unexpected format %q", data)
	}
	var errs error
	number := func(field int) uint64 {
		n, err := strconv.ParseUint(fields[field-state], 10, 64)
		errs = errors.Join(errs, err)
		return n
	}
	s := Stat{State: fields[0][0], Parent: int(number(parent)), BeforeExec: number(flags)&forkNoExec != 0, StartTime: number(startTime)}
	return s, errs
}
