// Package procstat reads the status of processes and threads from /proc; see proc_pid_stat(5).
package procstat

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// State is a letter such as 'R' (runnable), 'D' (blocked) or 'T' (stopped by a signal).
type State byte

// Exited reports whether the process has exited and only waits to be reaped.
func (s State) Exited() bool { return s == 'Z' || s == 'X' }

// Status holds selected fields of /proc/PID/status; see proc_pid_status(5).
type Status struct {
	State State
	// Pending has the signals that were sent to the thread or to its process.
	Pending, Blocked Signals
	// HasMemory is false for a kernel thread, and for an exiting process that has released its memory.
	HasMemory bool
}

// Signals is a set of signals.
type Signals uint64

// Has reports whether the set contains a signal.
func (s Signals) Has(signal syscall.Signal) bool { return s&(1<<(signal-1)) != 0 }

// StatusOf returns the status of a process or a thread, and fails like Read. It is safe for a hostile process. Read is not, because
// some kernels make it wait for an execve(2) in progress, and that call can wait for a stalled disk.
func StatusOf(id int) (Status, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", id))
	if err != nil {
		return Status{}, err
	}
	field := func(name string) string { // The kernel escapes line breaks in the name of the process, which comes first.
		_, rest, _ := bytes.Cut(text, []byte("\n"+name+":\t"))
		value, _, _ := bytes.Cut(rest, []byte("\n"))
		return string(value)
	}
	signals := func(name string) Signals {
		set, _ := strconv.ParseUint(field(name), 16, 64) // A missing field is an empty set.
		return Signals(set)
	}
	state := field("State")
	if state == "" {
		return Status{}, fmt.Errorf("the status of process %d has no state", id)
	}
	return Status{
		State:     State(state[0]),
		Pending:   signals("SigPnd") | signals("ShdPnd"),
		Blocked:   signals("SigBlk"),
		HasMemory: field("VmRSS") != "",
	}, nil
}

// Stat holds selected fields of /proc/PID/stat.
type Stat struct {
	State  State
	Parent int
	// BeforeExec is true for a process that has not called execve(2) since it was forked.
	BeforeExec bool
	// StartTime is when the process started, in clock ticks since boot.
	StartTime uint64
}

// Read returns the status of a process. If there is no such process, the error wraps os.ErrNotExist
// or ESRCH.
func Read(pid int) (Stat, error) {
	path := fmt.Sprintf("/proc/%d/stat", pid)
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

// Threads returns the state of each thread of a process. It omits threads that cannot be read,
// normally because they have just exited.
func Threads(pid int) (states []State) {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		if s, err := StatusOf(id); err == nil {
			states = append(states, s.State)
		}
	}
	return states
}

// Stopped reports whether a signal has stopped all threads of a process, which may still run for a while after
// kill(2) has returned. Threads stopped by a debugger are in a different state.
func Stopped(pid int) bool {
	threads := Threads(pid)
	return len(threads) > 0 && !slices.ContainsFunc(threads, func(s State) bool { return s != 'T' })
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
	s := Stat{State: State(fields[0][0]), Parent: int(number(parent)), BeforeExec: number(flags)&forkNoExec != 0, StartTime: number(startTime)}
	return s, errs
}
