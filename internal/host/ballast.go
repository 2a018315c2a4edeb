package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// KeepFree is how much of a file system stays free for the catalog and the logs, in
// bytes: neither volumes nor images take it.
const KeepFree = 64 << 20

// Ballast is a file that takes room from everybody else, and gives it to the
// catalog when the file system of the server's directory is full: etcd ends the
// whole process when it can't write. Safe for concurrent use.
type Ballast struct {
	dir string
	log *slog.Logger
	// size is how large the file is.
	size    uint64
	changed chan struct{}

	mu    sync.Mutex
	short bool
}

const (
	// ballastBytes is the usual size; a small file system gives a part of its own.
	ballastBytes = 48 << 20
	ballastPart  = 16
	// The file is given up when less is free than its size divided by shortPart,
	// and made when roomyTimes its size is. Given up, it leaves no more room than
	// volumes keep free (KeepFree): they don't take it.
	shortPart  = 3
	roomyTimes = 3
	// ballastTick is how often the file system is looked at: it costs a system call.
	ballastTick = 250 * time.Millisecond
)

// OpenBallast makes the file where there is room, and gives it up where there is
// none. A file that is missing was given up, or never had room: until it has, the
// file system counts as full.
func OpenBallast(dir string, log *slog.Logger) (*Ballast, error) {
	b := &Ballast{dir: dir, log: log, changed: make(chan struct{}, 1)}
	_, total, err := RoomIn(dir)
	if err != nil {
		return nil, err
	}
	b.size = min(ballastBytes, total/ballastPart)
	_, err = os.Stat(b.path())
	b.short = err != nil
	return b, b.Look()
}

func (b *Ballast) path() string { return filepath.Join(b.dir, "ballast") }

// RoomIn is what is free in a directory's file system, and how large that is.
func RoomIn(dir string) (free, total uint64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, fmt.Errorf("finding out the free space of %s: %w", dir, err)
	}
	block := uint64(st.Bsize)
	return st.Bavail * block, st.Blocks * block, nil
}

// FreeIn is what volumes and images may take of that: not what is kept for the catalog
// and the logs.
func FreeIn(dir string) (free, total uint64, err error) {
	free, total, err = RoomIn(dir)
	return free - min(free, KeepFree), total, err
}

// Short reports whether the file system is full, and the catalog lives on what was
// kept for it.
func (b *Ballast) Short() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.short
}

// Changed has something when Short says something else than before.
func (b *Ballast) Changed() <-chan struct{} { return b.changed }

// Problem says it in one line; empty: there is room.
func (b *Ballast) Problem() string {
	if !b.Short() {
		return ""
	}
	return fmt.Sprintf("the file system of %s is full", b.dir)
}

// Run looks until ctx ends.
func (b *Ballast) Run(ctx context.Context) error {
	failed := ""
	for {
		if err := b.Look(); err == nil {
			failed = ""
		} else if err.Error() != failed {
			failed = err.Error()
			b.log.Error("room for the catalog is not kept", "err", err)
		}
		select {
		case <-time.After(backoff.OnBeat(ballastTick)):
		case <-ctx.Done():
			return nil
		}
	}
}

// Look gives the file up, or makes it, if it is time.
func (b *Ballast) Look() error {
	free, _, err := RoomIn(b.dir)
	if err != nil {
		return err
	}
	switch was := b.Short(); nextForBallast(was, free, b.size) {
	case giveUp:
		if err := os.Remove(b.path()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("giving up what was kept of the disk: %w", err)
		}
		b.set(true)
		b.log.Error("the disk is full: what was kept for the catalog is given to it; free some space", "dir", b.dir, "bytes", b.size)
	case take:
		if err := b.fill(); err != nil {
			return err
		}
		b.set(false)
		b.log.Info("there is room on the disk", "dir", b.dir, "free", free)
	}
	return nil
}

func (b *Ballast) set(short bool) {
	b.mu.Lock()
	b.short = short
	b.mu.Unlock()
	select {
	case b.changed <- struct{}{}:
	default:
	}
}

// fill makes the file. A file system that can't keep room keeps none; that it is
// full is told all the same.
func (b *Ballast) fill() error {
	f, err := os.OpenFile(b.path(), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("keeping room on the disk: %w", err)
	}
	defer f.Close()
	err = unix.Fallocate(int(f.Fd()), 0, 0, int64(b.size))
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		return os.Remove(b.path())
	case err != nil:
		return errors.Join(fmt.Errorf("keeping %d bytes of the disk: %w", b.size, err), os.Remove(b.path()))
	}
	return nil
}

type ballastStep uint8

const (
	leaveIt ballastStep = iota
	giveUp
	take
)

// nextForBallast decides by what is free.
func nextForBallast(short bool, free, size uint64) ballastStep {
	switch {
	case !short && free < size/shortPart:
		return giveUp
	case short && free >= roomyTimes*size:
		return take
	}
	return leaveIt
}
