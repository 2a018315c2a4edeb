package dirtypages

import (
	"errors"
	"fmt"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

const (
	syscallInstruction = "\x0f\x05"
	// An idle process is nearly always in a system call. A busy one is asked again.
	injectAttempts, injectPause = 500, 10 * time.Millisecond
)

var errBusy = errors.New("the process is not waiting in a system call")

// injectSyscall makes the main thread of a process execute a system call with one argument, and returns the result. It reuses the
// instruction of the call in which the thread is waiting, and so changes no memory. That call is restarted afterwards.
func injectSyscall(pid int, number, argument uint64) (result int, err error) {
	runtime.LockOSThread() // The tracer is a thread; see ptrace(2).
	defer runtime.UnlockOSThread()
	for range injectAttempts {
		if result, err = tryInject(pid, number, argument); !errors.Is(err, errBusy) {
			break
		}
		time.Sleep(injectPause)
	}
	return result, err
}

func tryInject(pid int, number, argument uint64) (_ int, err error) {
	if err := unix.PtraceSeize(pid); err != nil {
		return 0, fmt.Errorf("trace the process: %w", err)
	}
	t := tracee{pid: pid}
	defer func() { err = errors.Join(err, t.detach()) }()
	if err := t.until(unix.PtraceInterrupt); err != nil {
		return 0, err
	}
	var saved unix.PtraceRegs
	if err := unix.PtraceGetRegs(pid, &saved); err != nil {
		return 0, err
	}
	if int64(saved.Orig_rax) < 0 {
		return 0, errBusy
	}
	call := saved
	// Without a number in Orig_rax, the kernel does not restart the interrupted call now.
	call.Rip, call.Rax, call.Rdi, call.Orig_rax = saved.Rip-uint64(len(syscallInstruction)), number, argument, ^uint64(0)
	if err := unix.PtraceSetRegs(pid, &call); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, unix.PtraceSetRegs(pid, &saved)) }()
	if err := t.until(unix.PtraceSingleStep); err != nil {
		return 0, err
	}
	if err := unix.PtraceGetRegs(pid, &call); err != nil {
		return 0, err
	}
	if result := int64(call.Rax); result < 0 {
		return 0, unix.Errno(-result)
	}
	return int(call.Rax), nil
}

// tracee is a traced thread.
type tracee struct {
	pid int
	// signal is a signal that has arrived in the meantime, or 0.
	signal unix.Signal
}

// until makes a request, and waits until the thread has stopped because of it. It returns errBusy if a signal comes first.
func (t *tracee) until(request func(pid int) error) error {
	if err := request(t.pid); err != nil {
		return err
	}
	var status unix.WaitStatus
	if _, err := unix.Wait4(t.pid, &status, unix.WALL, nil); err != nil {
		return err
	}
	switch {
	case !status.Stopped():
		return errors.New("the process has exited")
	case status.StopSignal() != unix.SIGTRAP:
		t.signal = status.StopSignal()
		return errBusy
	}
	return nil
}

// detach lets the thread continue, and delivers the signal that it has missed.
func (t *tracee) detach() error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_DETACH, uintptr(t.pid), 0, uintptr(t.signal), 0, 0); errno != 0 {
		return fmt.Errorf("detach from the process: %w", errno)
	}
	return nil
}
