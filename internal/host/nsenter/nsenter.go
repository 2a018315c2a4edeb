// Package nsenter runs a function in another Linux namespace, without affecting the rest of the
// process. Creating the namespaces of workloads belongs in host/proc.
package nsenter

import (
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Do calls f in the mount, network, IPC or UTS namespace ns. Processes that f starts inherit the namespace, but
// goroutines do not.
func Do(ns *os.File, f func() error) error {
	return onDisposableThread(func() error {
		err := unix.Unshare(unix.CLONE_FS) // threads that share a root cannot change their mount namespace
		if err == nil {
			err = unix.Setns(int(ns.Fd()), 0)
		}
		if err != nil {
			return fmt.Errorf("enter namespace %s: %w", ns.Name(), err)
		}
		return f()
	})
}

// DoInNewNetwork is like Do for a new, empty network namespace, which is discarded afterwards.
func DoInNewNetwork(f func() error) error {
	return onDisposableThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("create network namespace: %w", err)
		}
		return f()
	})
}

// DoAsUser calls f with another effective user ID, and with unchanged capabilities. That user owns the user namespaces that
// f creates. Goroutines do not inherit the ID.
func DoAsUser(id uint32, f func() error) error {
	return onDisposableThread(func() error {
		const noSetuidFixup, unchanged = 1 << 2, ^uintptr(0) // SECBIT_NO_SETUID_FIXUP of capabilities(7)
		if err := unix.Prctl(unix.PR_SET_SECUREBITS, noSetuidFixup, 0, 0, 0); err != nil {
			return fmt.Errorf("keep capabilities: %w", err)
		}
		// unix.Setresuid would change all threads.
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(id), unchanged); errno != 0 {
			return fmt.Errorf("set the effective user ID to %d: %w", id, errno)
		}
		return f()
	})
}

// onDisposableThread calls f on a thread that exits afterwards. It avoids the main thread, which
// never exits, and whose namespaces appear in /proc/PID/ns.
func onDisposableThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the runtime ends a thread whose goroutine exits while locked
		if unix.Gettid() != unix.Getpid() {
			done <- f()
			return
		}
		defer runtime.UnlockOSThread()
		done <- onDisposableThread(f)
	}()
	return <-done
}
