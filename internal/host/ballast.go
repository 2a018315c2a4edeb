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

// ReservedBytes is the space on a file system that is reserved for the catalog and the logs.
// Volumes and images may not use it.
const ReservedBytes = 64 << 20

// Ballast is a preallocated file that reserves disk space for the catalog. When the file system
// that holds the server's directory fills up, the file is deleted so that etcd can keep writing.
// etcd would terminate the whole process if a write failed. Ballast is safe for concurrent use.
type Ballast struct {
	dir string
	log *slog.Logger
	// size is the size of the file in bytes.
	size    uint64
	changed chan struct{}

	mu   sync.Mutex
	full bool
}

const (
	// ballastBytes is the default size. On a small file system the size is capped at
	// 1/ballastDivisor of the total.
	ballastBytes   = 48 << 20
	ballastDivisor = 16
	// The ballast file is deleted when free space drops below the file's size divided by
	// releaseDivisor. The file is recreated when free space reaches recreateFactor times its size.
	// Volumes cannot consume the freed space: at most ReservedBytes are free after the deletion,
	// and volumes are not allowed to use that reserve.
	releaseDivisor = 3
	recreateFactor = 3
	// ballastTick is the interval between free space checks. Each costs one system call.
	ballastTick = 250 * time.Millisecond
)

// OpenBallast creates the ballast file if there is enough free space, and deletes the file if the
// file system is full. A missing file means that space ran out: either the file was deleted to free
// space, or it never fit. The file system therefore counts as full until the file can be created.
func OpenBallast(dir string, log *slog.Logger) (*Ballast, error) {
	b := &Ballast{dir: dir, log: log, changed: make(chan struct{}, 1)}
	_, total, err := DiskSpace(dir)
	if err != nil {
		return nil, err
	}
	b.size = min(ballastBytes, total/ballastDivisor)
	_, err = os.Stat(b.path())
	b.full = err != nil
	return b, b.Check()
}

func (b *Ballast) path() string { return filepath.Join(b.dir, "ballast") }

// DiskSpace returns the free and total bytes of the file system that contains dir.
func DiskSpace(dir string) (free, total uint64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, fmt.Errorf("get free space of %s: %w", dir, err)
	}
	block := uint64(st.Bsize)
	return st.Bavail * block, st.Blocks * block, nil
}

// AvailableSpace is like DiskSpace but returns only the free space that volumes and images may use,
// which excludes ReservedBytes.
func AvailableSpace(dir string) (free, total uint64, err error) {
	free, total, err = DiskSpace(dir)
	return free - min(free, ReservedBytes), total, err
}

// Full reports whether the file system is full. In that state, the catalog is using the space that
// the ballast file had reserved.
func (b *Ballast) Full() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.full
}

// Changed returns a channel that is signaled when the result of Full changes.
func (b *Ballast) Changed() <-chan struct{} { return b.changed }

// Problem returns a one-line description of a full file system, or "" if it is not full.
func (b *Ballast) Problem() string {
	if !b.Full() {
		return ""
	}
	return fmt.Sprintf("the file system of %s is full", b.dir)
}

// Run calls Check periodically until ctx is done.
func (b *Ballast) Run(ctx context.Context) error {
	failed := ""
	for {
		if err := b.Check(); err == nil {
			failed = ""
		} else if err.Error() != failed {
			failed = err.Error()
			b.log.Error("failed to reserve disk space for the catalog", "err", err)
		}
		if backoff.Sleep(ctx, backoff.UntilNextTick(ballastTick)) != nil {
			return nil
		}
	}
}

// Check releases or recreates the ballast file according to the current free space.
func (b *Ballast) Check() error {
	free, _, err := DiskSpace(b.dir)
	if err != nil {
		return err
	}
	switch was := b.Full(); nextBallastStep(was, free, b.size) {
	case ballastRelease:
		if err := os.Remove(b.path()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove the ballast file that reserves disk space for the catalog: %w", err)
		}
		b.set(true)
		b.log.Error("disk is full; released the space reserved for the catalog; free up disk space", "dir", b.dir, "bytes", b.size)
	case ballastCreate:
		if err := b.fill(); err != nil {
			return err
		}
		b.set(false)
		b.log.Info("disk space is available", "dir", b.dir, "free", free)
	}
	return nil
}

func (b *Ballast) set(short bool) {
	b.mu.Lock()
	b.full = short
	b.mu.Unlock()
	select {
	case b.changed <- struct{}{}:
	default:
	}
}

// fill allocates the ballast file. On a file system without fallocate nothing is reserved, but a
// full disk is still reported.
func (b *Ballast) fill() error {
	f, err := os.OpenFile(b.path(), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("create the ballast file that reserves disk space for the catalog: %w", err)
	}
	defer f.Close()
	err = unix.Fallocate(int(f.Fd()), 0, 0, int64(b.size))
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		return os.Remove(b.path())
	case err != nil:
		return errors.Join(fmt.Errorf("reserve %d bytes of disk space for the catalog: %w", b.size, err), os.Remove(b.path()))
	}
	return nil
}

type ballastStep uint8

const (
	ballastUnchanged ballastStep = iota
	ballastRelease
	ballastCreate
)

// nextBallastStep decides whether to release or recreate the ballast, given the free space.
func nextBallastStep(short bool, free, size uint64) ballastStep {
	switch {
	case !short && free < size/releaseDivisor:
		return ballastRelease
	case short && free >= recreateFactor*size:
		return ballastCreate
	}
	return ballastUnchanged
}
