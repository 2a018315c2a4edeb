package disk

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/udev"
)

// This file implements the loop frontend, for hosts without kernel NBD support. A FUSE server
// exposes the volume as a file, which backs a loop device.

const (
	// pollInterval is the interval at which the loop device is checked for release.
	pollInterval = 5 * time.Millisecond
	// unmountTimeout bounds the wait for the device to be released.
	unmountTimeout = 10 * time.Second
)

// loopFrontend is a loop device.
type loopFrontend struct {
	opts Options
	// The "held" file keeps the loop device open, so that the kernel does not autoclear the device
	// before it is mounted.
	held   *os.File
	server *exec.Cmd
	// ended is closed when the FUSE server has exited.
	ended chan struct{}
}

// newLoopFrontend sets up a loop device, blocking until the volume is served.
func newLoopFrontend(o Options) (frontend, error) {
	l := &loopFrontend{opts: o, ended: make(chan struct{})}
	if err := l.serve(); err != nil {
		return nil, err
	}
	var err error
	if l.held, err = attach(l.file()); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// file returns the path of the FUSE file that exposes the volume.
func (l *loopFrontend) file() string {
	return filepath.Join(filepath.Dir(l.opts.At), udev.Untrusted+filepath.Base(l.opts.At))
}

func (l *loopFrontend) Path() string          { return l.held.Name() }
func (l *loopFrontend) Gone() <-chan struct{} { return l.ended }

func (l *loopFrontend) Grow(bytes int64) error {
	// The truncation makes the FUSE server (file.SetAttr) query the volume's new size.
	if err := os.Truncate(l.file(), bytes); err != nil {
		return err
	}
	return unix.IoctlSetInt(int(l.held.Fd()), unix.LOOP_SET_CAPACITY, 0)
}

// serve starts the FUSE server and waits until the file is available.
func (l *loopFrontend) serve() error {
	at := l.file()
	if err := os.WriteFile(at, nil, 0o600); err != nil {
		return err
	}
	end, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("FUSE is not available on this host: %w", err)
	}
	defer end.Close()
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0,max_read=%d", end.Fd(), unix.S_IFREG, maxRequest)
	if err := unix.Mount("volume", at, "fuse.argon", unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mount FUSE file: %w", err)
	}
	serve, source := l.opts.Serve, l.opts.Source
	args := append(serve[1:len(serve):len(serve)], source, filepath.Dir(l.opts.At))
	cmd := exec.Command(serve[0], args...)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = l.opts.Log, l.opts.Log, []*os.File{end} // the child inherits this as fuseFD
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Unshareflags: unix.CLONE_NEWNS}
	if err := l.opts.IOGroup.Start(func() error { return startFlusher(cmd) }); err != nil {
		return errors.Join(fmt.Errorf("start FUSE server: %w", err), unix.Unmount(at, unix.MNT_DETACH))
	}
	l.server = cmd
	go func() { // returns when the server exits, which Close ensures
		_ = cmd.Wait()
		close(l.ended)
	}()
	_ = end.Close() // so that pending requests fail if the server exits
	var about unix.Statfs_t
	if err := unix.Statfs(at, &about); err != nil {
		return fmt.Errorf("FUSE server failed (see the shim's log): %w", err)
	}
	return nil
}

// startFlusher starts a process that writes back dirty pages. The kernel's memory reclaim waits for
// those writes, so the process must be exempt from waiting for reclaim itself.
func startFlusher(cmd *exec.Cmd) error {
	runtime.LockOSThread() // children inherit the flag from the thread
	defer runtime.UnlockOSThread()
	// PR_SET_IO_FLUSHER needs CAP_SYS_RESOURCE. Without it, only the separate I/O cgroup keeps the
	// process from blocking on memory reclaim.
	if unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0) == nil {
		defer func() { _ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 0, 0, 0, 0) }()
	}
	return cmd.Start()
}

// attach creates a loop device backed by the file at path, whose name must start with udev.Untrusted.
func attach(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	// Debian 12's kernel uses the cached file size, which is unset until the first stat.
	if _, err := f.Stat(); err != nil {
		return nil, err
	}
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("loop devices are not available on this host: %w", err)
	}
	defer control.Close()
	for {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("find a free loop device: %w", err)
		}
		loop, err := os.OpenFile(fmt.Sprintf("/dev/loop%d", n), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		c := &unix.LoopConfig{Fd: uint32(f.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO}}
		err = unix.IoctlLoopConfigure(int(loop.Fd()), c)
		if err == nil {
			// Some kernels refuse to mount a device that is open for writing.
			held, herr := os.Open(loop.Name())
			return held, errors.Join(herr, loop.Close())
		}
		_ = loop.Close()
		if !errors.Is(err, unix.EBUSY) { // EBUSY means that another process took the device
			return nil, fmt.Errorf("configure loop device: %w", err)
		}
	}
}

func (l *loopFrontend) inUse() bool {
	_, err := os.Stat(filepath.Join("/sys/block", filepath.Base(l.Path()), "loop", "backing_file"))
	return err == nil
}

func (l *loopFrontend) Close() {
	if l.held != nil {
		_ = l.held.Close()
		// The kernel may still be flushing writes.
		for began := time.Now(); l.inUse() && time.Since(began) < unmountTimeout; {
			time.Sleep(pollInterval)
		}
	}
	_ = l.server.Process.Signal(unix.SIGTERM) // the server may have exited already
	select {
	case <-l.ended:
	case <-time.After(unmountTimeout): // the volume is not responding
		_ = l.server.Process.Kill()
		<-l.ended
	}
	_ = unix.Unmount(l.file(), unix.MNT_DETACH) // only needed if the server was killed
}
