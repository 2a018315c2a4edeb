package sandbox

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// ServiceNice is the nice value of a process that serves tenants. It keeps a flood of requests from delaying the daemon's lease renewals.
const ServiceNice = 5

// Enter makes the calling process, which must be root, unprivileged for good. It is for a service of the supervisor that
// needs the host's network. The process keeps its open files, and gets dir as a writable working directory.
//
// The calling goroutine is locked to its thread, and must live as long as the process.
func Enter(dir string) error {
	parent := os.Getppid()
	for _, step := range []func() error{
		func() error { return os.MkdirAll(dir, 0o700) },
		func() error { return os.Chown(dir, serviceUser, serviceUser) },
		func() error { return os.Chdir(dir) },
		func() error { return os.WriteFile("/proc/self/oom_score_adj", []byte("500"), 0) },
		func() error { return onAllThreads(unix.SYS_SETPRIORITY, unix.PRIO_PROCESS, 0, ServiceNice) },
		func() error { return onAllThreads(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0) },
		func() error { return syscall.Setgroups(nil) },
		func() error { return syscall.Setgid(serviceUser) },
		func() error { return syscall.Setuid(serviceUser) },
		func() error { return dieWith(parent) },
	} {
		if err := step(); err != nil {
			return fmt.Errorf("drop privileges: %w", err)
		}
	}
	return nil
}

func onAllThreads(call, a, b, c uintptr) error {
	if _, _, errno := syscall.AllThreadsSyscall(call, a, b, c); errno != 0 {
		return errno
	}
	return nil
}

// dieWith restores the parent's death signal, which a change of user clears.
func dieWith(parent int) error {
	runtime.LockOSThread()
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
		return err
	}
	if os.Getppid() != parent {
		return errors.New("the parent has exited")
	}
	return nil
}

// LimitMemory limits the data segment of the calling process to the given number of bytes, unless its limit is already
// lower, and makes the process the OOM killer's first choice. It is for a helper of the daemon whose use of memory depends
// on untrusted input, and which would otherwise inherit the daemon's OOM protection.
func LimitMemory(bytes uint64) error {
	var current unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_DATA, &current); err != nil {
		return fmt.Errorf("read the memory limit: %w", err)
	}
	bytes = min(bytes, current.Cur)
	if err := unix.Setrlimit(unix.RLIMIT_DATA, &unix.Rlimit{Cur: bytes, Max: bytes}); err != nil {
		return fmt.Errorf("limit memory: %w", err)
	}
	return os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
}
