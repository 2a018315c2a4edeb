package e2e_test

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

// asUser calls the given function on an OS thread that has the file permissions of the given user
// ID. That thread cannot regain its privileges, so it is discarded when the goroutine exits.
func asUser(user int, do func() error) error {
	runtime.LockOSThread() // intentionally never unlocked
	for _, call := range []struct {
		number, argument uintptr
	}{{unix.SYS_SETGROUPS, 0}, {unix.SYS_SETRESGID, uintptr(user)}, {unix.SYS_SETRESUID, uintptr(user)}} {
		// Use raw system calls, because the wrappers in package syscall affect all threads.
		if _, _, errno := unix.RawSyscall(call.number, call.argument, call.argument, call.argument); errno != 0 {
			return fmt.Errorf("switch to user %d: %w", user, errno)
		}
	}
	return do()
}
