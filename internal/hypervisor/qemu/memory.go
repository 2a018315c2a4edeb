package qemu

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// This file saves a guest's memory and restores guests from saved memory. Both operations are QEMU
// migrations over a file descriptor that is passed through the monitor socket. They therefore do
// not depend on paths or file permissions.
//
// Memory is first saved to a spool file, which is an unlinked, preallocated file on the local disk.
// The guest therefore never waits for another server, and QEMU can finish the save even if the
// daemon exits.
//
// A save of a running guest must not fail, or the guest hangs permanently. In QEMU 7.2, the guest
// then blocks on a write-protected page, and the thread that would remove the protection has
// exited.

const (
	// liveSnapshotCap is the QEMU capability that saves a point-in-time copy of memory while the
	// guest runs. Each page is saved before the guest can modify it.
	liveSnapshotCap = "background-snapshot"
	// memoryStream is the name under which the file descriptor is passed to QEMU.
	memoryStream = "memory"
	// savePollInterval is how often QEMU is polled for progress.
	savePollInterval = 2 * time.Millisecond
)

// saver saves and loads a guest's memory and implements hypervisor.Saver. From PrepareSave until
// Save or DropSave, it owns the temporary file that memory is saved to.
type saver struct {
	monitor  *monitor
	run      *runControl
	migrator *migrator
	spoolDir string

	// spool is the file that memory will be saved to. It is nil until PrepareSave.
	spool atomic.Pointer[os.File]
}

// setSpool replaces the spool file with f, which may be nil, and closes the previous file.
func (s *saver) setSpool(f *os.File) {
	if old := s.spool.Swap(f); old != nil {
		_ = old.Close()
	}
}

// PrepareSave implements hypervisor.Saver. Saving memory while the guest runs requires userfaultfd
// support from both the host kernel and the guest's memory backend. Without that support, QEMU
// rejects the background-snapshot capability, and PrepareSave returns QEMU's reason in the
// SaveMode.
func (s *saver) PrepareSave(ctx context.Context) (hypervisor.SaveMode, error) {
	if err := s.migrator.resetMigration(ctx); err != nil {
		return hypervisor.SaveMode{}, err
	}
	if err := s.monitor.checkMigratable(ctx); err != nil {
		return hypervisor.SaveMode{}, err
	}
	if err := s.openSpool(ctx); err != nil {
		return hypervisor.SaveMode{}, err
	}
	var refused *qmp.Error
	switch err := s.migrator.setCapabilities(ctx, capability{liveSnapshotCap, true}); {
	case errors.As(err, &refused):
		return hypervisor.SaveMode{Reason: refused.Desc}, nil
	case err != nil:
		return hypervisor.SaveMode{}, err
	}
	// Pass the file descriptor to QEMU now rather than in Save, to keep the guest's pause as short
	// as possible.
	return hypervisor.SaveMode{Live: true}, s.monitor.passFD(ctx, s.spool.Load(), memoryStream)
}

// DropSave implements hypervisor.Saver. It closes the spool file and QEMU's descriptor for it.
func (s *saver) DropSave(ctx context.Context) error {
	spool := s.spool.Swap(nil)
	if spool == nil {
		return nil
	}
	err := spool.Close()
	var refused *qmp.Error
	cerr := s.monitor.executeWith(ctx, "closefd", map[string]string{"fdname": memoryStream}, nil)
	if !errors.As(cerr, &refused) { // QEMU rejects closefd if it has no such descriptor
		err = errors.Join(err, cerr)
	}
	return err
}

// openSpool creates the file that memory is saved to.
func (s *saver) openSpool(ctx context.Context) error {
	var size struct {
		Base    int64 `json:"base-memory"`
		Plugged int64 `json:"plugged-memory"`
	}
	if err := s.monitor.execute(ctx, "query-memory-size-summary", &size); err != nil {
		return err
	}
	f, err := os.CreateTemp(s.spoolDir, "memory-*")
	if err != nil {
		return fmt.Errorf("create spool file for guest memory: %w", err)
	}
	spoolBytes := size.Base + size.Plugged + size.Base/64 + hypervisor.MaxDeviceBytes
	err = errors.Join(os.Remove(f.Name()), unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, spoolBytes))
	if err != nil {
		return errors.Join(fmt.Errorf("reserve %d bytes for guest memory in %s: %w", spoolBytes, s.spoolDir, err), f.Close())
	}
	s.setSpool(f)
	return nil
}

// Save implements hypervisor.Saver.
func (s *saver) Save(ctx context.Context, keepRunning bool) (hypervisor.Saved, error) {
	saved := hypervisor.Saved{Stopped: s.run.lastPause()}
	spool := s.spool.Swap(nil)
	if spool == nil {
		return saved, fmt.Errorf("guest %s: cannot save memory: the save was not prepared", s.monitor.id)
	}
	memory := &spoolReader{ctx: ctx, migrator: s.migrator, done: s.monitor.done, file: spool}
	if err := s.save(ctx, memory, keepRunning); err != nil {
		return saved, errors.Join(fmt.Errorf("save memory of guest %s: %w", s.monitor.id, err), memory.Close())
	}
	saved.Memory = memory
	if keepRunning {
		saved.Pause = time.Since(saved.Stopped)
	}
	return saved, nil
}

func (s *saver) save(ctx context.Context, memory *spoolReader, keepRunning bool) error {
	// Only a query finds every crash, because no event announces an internal error of KVM.
	if now, err := s.run.Status(ctx); err != nil {
		return err
	} else if now.State == hypervisor.Crashed {
		return fmt.Errorf("the guest has crashed (%s)", now.Reason)
	}
	if !keepRunning {
		if err := errors.Join(s.migrator.setCapabilities(ctx, capability{liveSnapshotCap, false}),
			s.monitor.passFD(ctx, memory.file, memoryStream)); err != nil {
			return err
		}
	}
	if err := s.monitor.executeWith(ctx, "migrate", map[string]string{"uri": "fd:" + memoryStream}, nil); err != nil {
		return err
	}
	if keepRunning {
		return s.resumeDuringSave(ctx)
	}
	memory.complete = true
	err := s.monitor.wait(ctx, s.migrator.migrationDone)
	if err != nil {
		err = errors.Join(err, s.cancelSave(context.WithoutCancel(ctx)))
	}
	return err
}

// cancelSave cancels the save of a paused guest.
func (s *saver) cancelSave(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cancelTimeout)
	defer cancel()
	return s.monitor.wait(ctx, func(ctx context.Context) (bool, error) {
		m, err := s.monitor.migration(ctx)
		if err != nil {
			return false, err
		}
		if m.finished() {
			return s.migrator.finalized(ctx)
		}
		return false, s.monitor.execute(ctx, "migrate_cancel", nil)
	})
}

// spoolReader reads saved memory from the spool file, which QEMU may still be writing.
type spoolReader struct {
	ctx      context.Context
	migrator *migrator
	done     <-chan struct{} // closed when the guest exits
	file     *os.File
	off      int64
	complete bool
}

// Read implements io.Reader.
func (s *spoolReader) Read(p []byte) (int, error) {
	for {
		whole := s.complete
		n, err := s.file.ReadAt(p, s.off)
		if n > 0 {
			s.off += int64(n)
			return n, nil
		}
		if !errors.Is(err, io.EOF) || whole {
			return 0, err
		}
		if s.complete, err = s.migrator.migrationDone(s.ctx); err != nil {
			return 0, err
		}
		if s.complete {
			continue
		}
		select {
		case <-time.After(savePollInterval):
		case <-s.done:
			return 0, errors.New("guest exited before its memory was saved")
		case <-s.ctx.Done():
			return 0, s.ctx.Err()
		}
	}
}

// Close implements io.Closer. It does not cancel the save, because QEMU has its own descriptor for
// the file.
func (s *spoolReader) Close() error { return s.file.Close() }

// resumeDuringSave resumes a paused guest as soon as QEMU has write-protected its memory for a live save. QEMU 7.2
// resumes the guest itself, but QEMU 10 restores the run state from before the save.
func (s *saver) resumeDuringSave(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, protectTimeout)
	defer cancel()
	err := s.monitor.wait(ctx, func(ctx context.Context) (bool, error) {
		m, err := s.monitor.migration(ctx)
		if err == nil && m.aborted() {
			err = m.failure()
		}
		// The status becomes active before the device state is saved. The first page is saved after the protection.
		return m.RAM.Pages+m.RAM.ZeroPages > 0, err
	})
	if err != nil {
		return fmt.Errorf("wait for the live save to begin: %w", err)
	}
	return s.run.Resume(ctx)
}

// protectTimeout bounds the pause in which QEMU saves the device state and write-protects the memory.
const protectTimeout = time.Minute

// openStream creates a socket pair, passes one end to QEMU and returns the other.
func (s *saver) openStream(ctx context.Context) (*net.UnixConn, error) {
	conn, theirs, err := fdpass.Pair(unix.SOCK_STREAM)
	if err != nil {
		return nil, fmt.Errorf("create memory stream: %w", err)
	}
	defer theirs.Close()
	if err := s.monitor.passFD(ctx, theirs, memoryStream); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// Restore implements hypervisor.Restorer. It reads the saved state to EOF, which confirms that the
// state is complete. The vCPUs stay paused until Resume is called, so a guest never runs on
// truncated state.
func (h *Hypervisor) Restore(ctx context.Context, spec hypervisor.Spec, memory io.Reader) (hypervisor.Guest, error) {
	started, cancel := context.WithTimeout(ctx, startTimeout(spec))
	defer cancel()
	g, err := h.launch(started, spec, nil, incoming...)
	if err != nil {
		return nil, err
	}
	if err := g.saver.load(ctx, memory); err != nil {
		return nil, h.abortStart(ctx, spec, fmt.Errorf("load guest memory: %w", err))
	}
	return g, nil
}

// load streams the saved memory to QEMU.
func (s *saver) load(ctx context.Context, memory io.Reader) error {
	ours, err := s.openStream(ctx)
	if err != nil {
		return err
	}
	defer ours.Close()
	defer context.AfterFunc(ctx, func() { _ = ours.SetDeadline(time.Now()) })()
	if err := s.monitor.executeWith(ctx, "migrate-incoming", map[string]string{"uri": "fd:" + memoryStream}, nil); err != nil {
		return err
	}
	feed := &drainingWriter{w: ours}
	if _, err := io.CopyBuffer(feed, memory, make([]byte, 256<<10)); err != nil {
		return err
	}
	_ = ours.CloseWrite()
	if err := s.monitor.wait(ctx, s.migrator.migrationDone); err != nil {
		return errors.Join(err, feed.err)
	}
	return nil
}

// drainingWriter writes to QEMU until a write fails, and then discards the remaining data. This is
// needed because QEMU stops reading shortly before the end of the stream, but the stream must still
// be read to EOF to verify it.
type drainingWriter struct {
	w   io.Writer
	err error
}

// Write implements io.Writer.
func (f *drainingWriter) Write(p []byte) (int, error) {
	if f.err == nil {
		_, f.err = f.w.Write(p)
	}
	return len(p), nil
}
