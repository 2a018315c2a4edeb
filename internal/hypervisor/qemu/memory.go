package qemu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// This file saves a guest's memory and restores guests from it. Both are QEMU migrations over a
// file descriptor passed through the monitor socket, so they do not depend on paths or file
// permissions.
//
// Memory is first saved to an unlinked, preallocated spool file on the local disk. The guest
// therefore waits only for its own server, and QEMU can finish even if the daemon exits. This
// matters because a guest hangs permanently if a live save fails. In QEMU 7.2, the guest then
// blocks on a write-protected page, and the thread that would lift the protection has exited.

const (
	// liveSnapshotCap is the QEMU capability that saves a point-in-time copy of memory while the
	// guest runs. Each page is saved before the guest can modify it.
	liveSnapshotCap = "background-snapshot"
	// memoryStream is the name under which the file descriptor is passed to QEMU.
	memoryStream = "memory"
	// savePollInterval is how often QEMU is polled for progress.
	savePollInterval = 2 * time.Millisecond
	// deviceStateBytes is an upper bound on the memory of a guest's devices.
	deviceStateBytes = 128 << 20
)

// Pause implements hypervisor.Guest.
func (g *guest) Pause(ctx context.Context) error {
	g.mu.Lock()
	g.pausedAt = time.Now()
	g.mu.Unlock()
	return g.withRunState(ctx, 1, func() error { return g.execute(ctx, "stop", nil) })
}

// Platform implements hypervisor.Guest.
func (g *guest) Platform(ctx context.Context) (hypervisor.Platform, error) {
	var kind string
	var about struct {
		QEMU struct{ Major, Minor, Micro int } `json:"qemu"`
	}
	err := g.executeWith(ctx, "qom-get", map[string]string{"path": "/machine", "property": "type"}, &kind)
	if err == nil {
		err = g.execute(ctx, "query-version", &about)
	}
	v := about.QEMU
	return hypervisor.Platform{
		Machine: strings.TrimSuffix(kind, "-machine"), Version: fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Micro),
	}, err
}

type capability struct {
	Name  string `json:"capability"`
	State bool   `json:"state"`
}

func (g *guest) setCapabilities(ctx context.Context, c ...capability) error {
	return g.executeWith(ctx, "migrate-set-capabilities", map[string]any{"capabilities": c}, nil)
}

func (g *guest) capabilities(ctx context.Context) (set []capability, err error) {
	err = g.execute(ctx, "query-migrate-capabilities", &set)
	return set, err
}

// savesLive reports whether the current migration, if any, is a live save.
func (g *guest) savesLive(ctx context.Context) (bool, error) {
	set, err := g.capabilities(ctx)
	return slices.Contains(set, capability{liveSnapshotCap, true}), err
}

// PrepareSave implements hypervisor.Saver. If the host kernel or the guest's memory does not
// support a live save (userfaultfd), QEMU rejects the capability and its reason is returned in the
// SaveMode.
func (g *guest) PrepareSave(ctx context.Context) (hypervisor.SaveMode, error) {
	if err := cmp.Or(g.resetMigration(ctx), g.checkMigratable(ctx)); err != nil {
		return hypervisor.SaveMode{}, err
	}
	if err := g.openSpool(ctx); err != nil {
		return hypervisor.SaveMode{}, err
	}
	var refused *qmp.Error
	switch err := g.setCapabilities(ctx, capability{liveSnapshotCap, true}); {
	case errors.As(err, &refused):
		return hypervisor.SaveMode{Reason: refused.Desc}, nil
	case err != nil:
		return hypervisor.SaveMode{}, err
	}
	// Pass the descriptor now to keep the pause as short as possible.
	g.mu.Lock()
	spool := g.spool
	g.mu.Unlock()
	return hypervisor.SaveMode{Live: true}, g.passFD(ctx, spool, memoryStream)
}

// DropSave implements hypervisor.Saver. It closes the spool file and QEMU's descriptor for it.
func (g *guest) DropSave(ctx context.Context) error {
	g.mu.Lock()
	spool := g.spool
	g.spool = nil
	g.mu.Unlock()
	if spool == nil {
		return nil
	}
	err := spool.Close()
	var refused *qmp.Error
	if cerr := g.executeWith(ctx, "closefd", map[string]string{"fdname": memoryStream}, nil); !errors.As(cerr, &refused) { // QEMU rejects closefd if it has no such descriptor
		err = errors.Join(err, cerr)
	}
	return err
}

// openSpool creates the file that memory is saved to.
func (g *guest) openSpool(ctx context.Context) error {
	var size struct {
		Base    int64 `json:"base-memory"`
		Plugged int64 `json:"plugged-memory"`
	}
	if err := g.execute(ctx, "query-memory-size-summary", &size); err != nil {
		return err
	}
	f, err := os.CreateTemp(g.spoolDir, "memory-*")
	if err != nil {
		return fmt.Errorf("create spool file for guest memory: %w", err)
	}
	spoolBytes := size.Base + size.Plugged + size.Base/64 + deviceStateBytes
	err = errors.Join(os.Remove(f.Name()), unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, spoolBytes))
	if err != nil {
		return errors.Join(fmt.Errorf("reserve %d bytes for guest memory in %s: %w", spoolBytes, g.spoolDir, err), f.Close())
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.spool != nil {
		_ = g.spool.Close()
	}
	g.spool = f
	return nil
}

// resetMigration waits for any migration started by a previous daemon process to finish, and resets
// the settings left by other kinds of migration.
func (g *guest) resetMigration(ctx context.Context) error {
	if err := g.wait(ctx, func(ctx context.Context) (bool, error) {
		m, err := g.migration(ctx)
		return m.finished(), err
	}); err != nil {
		return err
	}
	set, err := g.capabilities(ctx)
	if err != nil {
		return err
	}
	var off []capability
	for _, c := range set {
		if c.State {
			off = append(off, capability{c.Name, false})
		}
	}
	if len(off) > 0 {
		if err := g.setCapabilities(ctx, off...); err != nil {
			return err
		}
	}
	// Remove the bandwidth limit.
	return g.executeWith(ctx, "migrate-set-parameters", map[string]uint64{"max-bandwidth": 1 << 40}, nil)
}

// Save implements hypervisor.Saver.
func (g *guest) Save(ctx context.Context, keepRunning bool) (hypervisor.Saved, error) {
	g.mu.Lock()
	saved, spool := hypervisor.Saved{Stopped: g.pausedAt}, g.spool
	g.spool = nil
	g.mu.Unlock()
	if spool == nil {
		return saved, fmt.Errorf("guest %s: cannot save memory: the save was not prepared", g.id)
	}
	memory := &spoolReader{ctx: ctx, guest: g, file: spool}
	if err := g.save(ctx, memory, keepRunning); err != nil {
		return saved, errors.Join(fmt.Errorf("save memory of guest %s: %w", g.id, err), memory.Close())
	}
	saved.Memory = memory
	if keepRunning {
		saved.Pause = time.Since(saved.Stopped)
	}
	return saved, nil
}

func (g *guest) save(ctx context.Context, memory *spoolReader, keepRunning bool) error {
	if !keepRunning {
		if err := errors.Join(g.setCapabilities(ctx, capability{liveSnapshotCap, false}), g.passFD(ctx, memory.file, memoryStream)); err != nil {
			return err
		}
	}
	if err := g.executeWith(ctx, "migrate", map[string]string{"uri": "fd:" + memoryStream}, nil); err != nil {
		return err
	}
	if keepRunning {
		return g.wait(ctx, g.isRunning)
	}
	memory.complete = true
	err := g.wait(ctx, g.migrationDone)
	if err != nil {
		err = errors.Join(err, g.cancelSave(context.WithoutCancel(ctx)))
	}
	return err
}

// cancelSave cancels the save of a paused guest.
func (g *guest) cancelSave(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cancelTimeout)
	defer cancel()
	return g.wait(ctx, func(ctx context.Context) (bool, error) {
		if m, err := g.migration(ctx); err != nil || m.finished() {
			return true, err
		}
		return false, g.execute(ctx, "migrate_cancel", nil)
	})
}

// cancelTimeout bounds how long QEMU may take to cancel a migration.
const cancelTimeout = 10 * time.Second

// spoolReader reads saved memory from the spool file, which QEMU may still be writing.
type spoolReader struct {
	ctx      context.Context
	guest    *guest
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
		if s.complete, err = s.guest.migrationDone(s.ctx); err != nil {
			return 0, err
		}
		if s.complete {
			continue
		}
		select {
		case <-time.After(savePollInterval):
		case <-s.guest.done:
			return 0, errors.New("guest exited before its memory was saved")
		case <-s.ctx.Done():
			return 0, s.ctx.Err()
		}
	}
}

// Close implements io.Closer. QEMU has its own descriptor and still runs the save to completion.
func (s *spoolReader) Close() error { return s.file.Close() }

// isRunning reports whether the guest's vCPUs are running.
func (g *guest) isRunning(ctx context.Context) (bool, error) {
	st, err := g.Status(ctx)
	if err != nil || st.State == hypervisor.Running {
		return err == nil, err
	}
	// The guest will not resume if the migration failed.
	m, err := g.migration(ctx)
	if err == nil && m.finished() && m.Status != "completed" {
		return false, m.failure()
	}
	return false, err
}

// migrationDone reports whether all memory has been saved or loaded.
func (g *guest) migrationDone(ctx context.Context) (bool, error) {
	m, err := g.migration(ctx)
	switch {
	case err != nil || m.Status == "completed":
		return err == nil, err
	case m.finished() && m.Status != "":
		return false, m.failure()
	}
	return false, nil
}

// wait polls cond until it returns true or an error.
func (g *guest) wait(ctx context.Context, cond func(context.Context) (bool, error)) error {
	tick := time.NewTicker(savePollInterval)
	defer tick.Stop()
	for {
		if ok, err := cond(ctx); ok || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		case <-g.done:
			return errors.New("guest process exited")
		}
	}
}

// openStream creates a socket pair, passes one end to QEMU and returns the other.
func (g *guest) openStream(ctx context.Context) (*net.UnixConn, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("create memory stream: %w", err)
	}
	theirs, mine := os.NewFile(uintptr(fds[0]), memoryStream), os.NewFile(uintptr(fds[1]), memoryStream)
	defer theirs.Close()
	defer mine.Close()
	conn, err := net.FileConn(mine)
	if err != nil {
		return nil, fmt.Errorf("create memory stream: %w", err)
	}
	if err := g.passFD(ctx, theirs, memoryStream); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn.(*net.UnixConn), nil
}

// Restore implements hypervisor.Restorer. The vCPUs stay paused until Resume, by which time the
// reader has reached EOF and so confirmed that the stream was complete.
func (h *Hypervisor) Restore(ctx context.Context, spec hypervisor.Spec, memory io.Reader) (hypervisor.Guest, error) {
	started, cancel := context.WithTimeout(ctx, hypervisor.StartTimeout)
	defer cancel()
	g, err := h.launch(started, spec, incoming...)
	if err != nil {
		return nil, err
	}
	if err := g.load(ctx, memory); err != nil {
		return nil, h.abortStart(ctx, spec, fmt.Errorf("load guest memory: %w", err))
	}
	return g, nil
}

// load streams the saved memory to QEMU.
func (g *guest) load(ctx context.Context, memory io.Reader) error {
	ours, err := g.openStream(ctx)
	if err != nil {
		return err
	}
	defer ours.Close()
	defer context.AfterFunc(ctx, func() { _ = ours.SetDeadline(time.Now()) })()
	if err := g.executeWith(ctx, "migrate-incoming", map[string]string{"uri": "fd:" + memoryStream}, nil); err != nil {
		return err
	}
	feed := &drainingWriter{w: ours}
	if _, err := io.CopyBuffer(feed, memory, make([]byte, 256<<10)); err != nil {
		return err
	}
	_ = ours.CloseWrite()
	if err := g.wait(ctx, g.migrationDone); err != nil {
		return errors.Join(err, feed.err)
	}
	return nil
}

// drainingWriter writes to QEMU until a write fails and discards the remaining data. QEMU stops
// reading shortly before the end of the stream, but the source must still be read to EOF to verify
// it.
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
