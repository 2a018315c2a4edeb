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
)

// This file: a block device on hosts without the kernel's NBD. A process shows the volume as a
// file, and a loop device is made of that.

const (
	// lookEvery is how often it is looked whether something is so yet.
	lookEvery = 5 * time.Millisecond
	// unmountTimeout bounds how long it is waited for that the device is not used any more.
	unmountTimeout = 10 * time.Second
)

// looped is a loop device.
type looped struct {
	opts Options
	// held keeps it until it is mounted.
	held   *os.File
	server *exec.Cmd
	// ended is closed when the server has.
	ended chan struct{}
}

// loop returns once the volume is served.
func loop(o Options) (front, error) {
	l := &looped{opts: o, ended: make(chan struct{})}
	if err := l.serve(); err != nil {
		return nil, err
	}
	var err error
	if l.held, err = attach(l.file()); err != nil {
		l.stop()
		return nil, err
	}
	return l, nil
}

// file is where the volume is a file.
func (l *looped) file() string { return l.opts.At + ".volume" }

func (l *looped) path() string          { return l.held.Name() }
func (l *looped) gone() <-chan struct{} { return l.ended }

func (l *looped) grow(bytes int64) error {
	if err := os.Truncate(l.file(), bytes); err != nil { // file.SetAttr asks the volume
		return err
	}
	return unix.IoctlSetInt(int(l.held.Fd()), unix.LOOP_SET_CAPACITY, 0)
}

// serve has the volume shown as a file, and returns when it is.
func (l *looped) serve() error {
	at := l.file()
	if err := os.WriteFile(at, nil, 0o600); err != nil {
		return err
	}
	end, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("this host has no FUSE: %w", err)
	}
	defer end.Close()
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0,max_read=%d", end.Fd(), unix.S_IFREG, maxRequest)
	if err := unix.Mount("volume", at, "fuse.argon", unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("showing it as a file: %w", err)
	}
	serve, source := l.opts.Serve, l.opts.Source
	args := append(serve[1:len(serve):len(serve)], source, filepath.Dir(l.opts.At))
	cmd := exec.Command(serve[0], args...)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = l.opts.Log, l.opts.Log, []*os.File{end} // fuseFD
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Unshareflags: unix.CLONE_NEWNS}
	if err := l.opts.IOGroup.Start(func() error { return startFlusher(cmd) }); err != nil {
		return errors.Join(fmt.Errorf("showing it as a file: %w", err), unix.Unmount(at, unix.MNT_DETACH))
	}
	l.server = cmd
	go func() { // ends with the program, which stop sees to
		_ = cmd.Wait()
		close(l.ended)
	}()
	_ = end.Close() // so that who waits for the program hears of its end
	var about unix.Statfs_t
	if err := unix.Statfs(at, &about); err != nil {
		return fmt.Errorf("showing it as a file failed, and the keeper's log says why: %w", err)
	}
	return nil
}

// startFlusher starts a program that others' memory has to wait for when it is short: the
// kernel must not let it wait for theirs.
func startFlusher(cmd *exec.Cmd) error {
	runtime.LockOSThread() // what the thread is, its children are
	defer runtime.UnlockOSThread()
	// This needs CAP_SYS_RESOURCE. Without it, only the I/O cgroup protects the program.
	if unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0) == nil {
		defer func() { _ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 0, 0, 0, 0) }()
	}
	return cmd.Start()
}

// attach makes a block device of a file.
func attach(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	// Debian 12's kernel takes the size that it knows of, and knows none until somebody asks.
	if _, err := f.Stat(); err != nil {
		return nil, err
	}
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("this host has no loop devices: %w", err)
	}
	defer control.Close()
	for {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("finding a loop device: %w", err)
		}
		loop, err := os.OpenFile(fmt.Sprintf("/dev/loop%d", n), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		c := &unix.LoopConfig{Fd: uint32(f.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO}}
		err = unix.IoctlLoopConfigure(int(loop.Fd()), c)
		if err == nil {
			// Some kernels mount nothing that somebody could write to past the file system.
			held, herr := os.Open(loop.Name())
			return held, errors.Join(herr, loop.Close())
		}
		_ = loop.Close()
		if !errors.Is(err, unix.EBUSY) { // else another was faster
			return nil, fmt.Errorf("making a device of it: %w", err)
		}
	}
}

func (l *looped) inUse() bool {
	_, err := os.Stat(filepath.Join("/sys/block", filepath.Base(l.path()), "loop", "backing_file"))
	return err == nil
}

func (l *looped) stop() {
	if l.held != nil {
		_ = l.held.Close()
		// The kernel may still be writing the rest.
		for began := time.Now(); l.inUse() && time.Since(began) < unmountTimeout; {
			time.Sleep(lookEvery)
		}
	}
	_ = l.server.Process.Signal(unix.SIGTERM) // it may have ended
	select {
	case <-l.ended:
	case <-time.After(unmountTimeout): // the volume doesn't answer
		_ = l.server.Process.Kill()
		<-l.ended
	}
	_ = unix.Unmount(l.file(), unix.MNT_DETACH) // it is, unless its server was killed
}
