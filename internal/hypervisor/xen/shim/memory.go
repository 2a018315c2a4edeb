package shim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// This file saves and restores the domain.
//
// Xen reads a guest's state only after the guest has suspended itself. xl resumes the guest as soon as
// it has finished or failed, which is too early for Argon. The shim therefore pauses the domain while
// it is suspended. It cannot miss that moment, because it controls the other end of xl's stream.

const (
	// suspendPollInterval is how often the shim checks whether the guest has suspended itself.
	suspendPollInterval = 50 * time.Millisecond
	// restored is the target's answer to a successful live migration. Any other line is an error.
	restored = "restored\n"
	// relayCommand is the transport of `xl migrate`. It connects xl to the shim.
	relayCommand = "cat <&" + xl.StreamFD + " & exec cat >&" + xl.StreamFD
	// streamBufferBytes is the size of the reads and writes of a domain's memory.
	streamBufferBytes = 1 << 20
)

// outgoing is a run of `xl save` or `xl migrate`.
type outgoing struct {
	xl *xl.Process
	// stream is the shim's end of xl's stream. For a save, it is nil until the guest is to suspend.
	stream *os.File

	// preCopy is true for `xl migrate`.
	preCopy bool

	// The remaining fields apply to a live migration. The result is valid once answered is closed.
	target      net.Conn
	answered    chan struct{}
	result      error
	suspendedAt time.Time
}

func (o *outgoing) isSave() bool      { return o != nil && o.target == nil }
func (o *outgoing) isMigration() bool { return o != nil && o.target != nil }

// endOutgoing ends a save or a live migration, and waits until xl has taken the guest out of its
// suspended state. A pause stays in force.
func (s *shim) endOutgoing() {
	o := s.outgoing
	if o.isMigration() {
		_ = o.target.Close()
	}
	switch {
	case o == nil:
		return
	case o.preCopy: // Closing the stream makes xl abort.
	case o.stream == nil:
		o.xl.Kill() // xl has not touched the domain yet.
	default:
		// Closing the FIFO would kill xl with SIGPIPE, and leave the guest suspended. The FIFO is also
		// at EOF if xl has not opened it yet.
		for ; !chans.IsClosed(o.xl.Done); time.Sleep(suspendPollInterval) {
			_, _ = io.Copy(io.Discard, o.stream)
		}
	}
	_ = o.stream.Close()
	_ = o.xl.Wait()
	s.outgoing = nil
}

// awaitSuspend waits until the guest has suspended itself, and pauses the domain.
func (s *shim) awaitSuspend(ctx context.Context) error {
	for o := s.outgoing; ; {
		failed := chans.IsClosed(o.answered)
		d, err := s.xen.Domain(s.id)
		switch {
		case err != nil:
			return fmt.Errorf("query the domain: %w", err)
		case d.State == hypercall.Suspended:
			o.suspendedAt = time.Now()
			return s.hold()
		case d.State != hypercall.Alive:
			return errors.New("the guest has shut down or rebooted")
		case failed:
			return cmp.Or(o.result, errors.New("the target answered before it had the guest's memory"))
		case chans.IsClosed(o.xl.Done):
			return fmt.Errorf("the guest did not suspend, and may be hung or still booting: %w",
				cmp.Or(o.xl.Wait(), errors.New("xl exited")))
		}
		if err := backoff.Sleep(ctx, suspendPollInterval); err != nil {
			return err
		}
	}
}

func (s *shim) savePath() string { return filepath.Join(s.config.Spec.Dir, "memory.fifo") }

// prepareSave starts `xl save`, which blocks on a FIFO just before it would suspend the guest.
func (s *shim) prepareSave() error {
	if s.paused {
		return errors.New("a paused Xen domain cannot be saved")
	}
	s.endOutgoing()
	if err := unix.Mkfifo(s.savePath(), 0o600); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("create %s: %w", s.savePath(), err)
	}
	p, err := xl.Start(s.life, nil, "save", "-c", s.id.String(), s.savePath())
	if err == nil {
		s.outgoing = &outgoing{xl: p}
	}
	return err
}

// suspendForSave lets a prepared save proceed until the guest is suspended. xl then blocks on the
// full FIFO.
func (s *shim) suspendForSave(ctx context.Context) (err error) {
	o := s.outgoing
	if !o.isSave() || o.stream != nil {
		return nil
	}
	if o.stream, err = os.OpenFile(s.savePath(), os.O_RDONLY|unix.O_NONBLOCK, 0); err == nil {
		growPipe(o.stream)
		err = s.awaitSuspend(ctx)
	}
	if err != nil {
		s.endOutgoing()
	}
	return err
}

// save writes the suspended domain to a file.
func (s *shim) save(to *os.File) error {
	o := s.outgoing
	if !o.isSave() || o.stream == nil {
		return errors.New("the save was not prepared before the domain was paused")
	}
	defer s.endOutgoing()
	if err := copyStream(to, o.stream, new(atomic.Uint64)); err != nil {
		return err
	}
	return o.xl.Wait()
}

func (s *shim) dropSave() {
	if s.outgoing.isSave() {
		s.endOutgoing()
	}
}

// restore creates a paused domain from a stream. It does not wait for the stream's EOF.
func (s *shim) restore(from io.ReadCloser) error {
	defer context.AfterFunc(s.life, func() { _ = from.Close() })()
	saved, err := xl.StripConfig(from)
	if err != nil {
		return err
	}
	config, err := s.writeDomainConfig()
	if err != nil {
		return err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	growPipe(w)
	p, err := xl.Start(s.life, r, "restore", "-p", "-e", config, "/proc/self/fd/"+xl.StreamFD)
	_ = r.Close()
	s.use(w, func() { _ = copyStream(w, saved, new(atomic.Uint64)) }) // xl reports a truncated stream.
	if err == nil {
		err = p.Wait()
	}
	if err != nil {
		return err
	}
	return s.connect()
}

// growPipe enlarges a pipe's buffer if it can, because system calls are slow in a PV dom0.
func growPipe(pipe *os.File) {
	if raw, err := pipe.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETPIPE_SZ, streamBufferBytes) })
	}
}

// copyStream copies a domain's memory, and adds the number of bytes to count.
func copyStream(to io.Writer, from io.Reader, count *atomic.Uint64) error {
	_, err := io.CopyBuffer(countingWriter{to, count}, struct{ io.Reader }{from}, make([]byte, streamBufferBytes))
	return err
}

type countingWriter struct {
	to    io.Writer
	count *atomic.Uint64
}

func (w countingWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.count.Add(uint64(n))
	return n, err
}
