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
