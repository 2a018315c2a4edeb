package layer

import (
	"errors"
	"fmt"
	"sync"
)

// ErrBase indicates that a replica's base is unreadable. The replica's own data is intact.
var ErrBase = errors.New("the volume's base image or snapshot is unreadable")

// Base is the immutable initial content of a replica. It is safe for concurrent use.
type Base interface {
	// ReadAt fills p. Offsets beyond the end of the base read as zeros.
	ReadAt(p []byte, off int64) error
	// ReadCached fills p if that requires no disk I/O, and reports whether it did.
	ReadCached(p []byte, off int64) bool
	// Extents calls the callback for each hole or data extent in the range, until the callback
	// returns false. Holes read as zeros.
	Extents(off, n int64, found func(n int64, hole bool) bool) error
	Close() error
}

// fileExtents calls the callback for each hole or data extent in a range of a file.
func fileExtents(file File, off, n int64, found func(n int64, hole bool) bool) error {
	for at := off; at < off+n; {
		start, end, ok, err := file.NextData(at)
		if err != nil {
			return fmt.Errorf("seek to data: %w", err)
		}
		if !ok {
			start, end = off+n, off+n
		}
		start, end = min(start, off+n), min(end, off+n)
		if start > at && !found(start-at, true) || end > start && !found(end-start, false) {
			return nil
		}
		at = end
	}
	return nil
}

// lazyBase provides the content of blocks that no layer holds. It reads from the replica's base,
// and returns zeros beyond the end of the base. The base is not opened until the first read,
// because the base may belong to another replica that is opened later.
type lazyBase struct {
	ref  BaseRef
	size int64 // 0 if there is no base

	mu   sync.Mutex
	open func(BaseRef) (Base, error)
	base Base
}

func (l *lazyBase) get() (Base, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.base != nil {
		return l.base, nil
	}
	if l.open == nil {
		return nil, fmt.Errorf("%+v: %w", l.ref, ErrBase)
	}
	base, err := l.open(l.ref)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBase, err)
	}
	l.base = base
	return base, nil
}

func (l *lazyBase) close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	base := l.base
	l.base, l.open = nil, nil
	if base == nil {
		return nil
	}
	return base.Close()
}

// overlap returns how many bytes of a range fall within the base.
func (l *lazyBase) overlap(off, n int64) int64 {
	return max(0, min(n, l.size-off))
}

func (l *lazyBase) readAt(p []byte, off int64) error {
	n := l.overlap(off, int64(len(p)))
	clear(p[n:])
	if n == 0 {
		return nil
	}
	base, err := l.get()
	if err != nil {
		return err
	}
	if err := base.ReadAt(p[:n], off); err != nil {
		return fmt.Errorf("%w: %w", ErrBase, err)
	}
	return nil
}

func (l *lazyBase) readCached(p []byte, off int64) bool {
	n := l.overlap(off, int64(len(p)))
	if n > 0 {
		base, err := l.get()
		if err != nil || !base.ReadCached(p[:n], off) {
			return false
		}
	}
	clear(p[n:])
	return true
}

func (l *lazyBase) extents(off, n int64, found func(n int64, hole bool) bool) error {
	inside := l.overlap(off, n)
	more := true
	if inside > 0 {
		base, err := l.get()
		if err != nil {
			return err
		}
		err = base.Extents(off, inside, func(n int64, hole bool) bool {
			more = found(n, hole)
			return more
		})
		if err != nil {
			return fmt.Errorf("%w: %w", ErrBase, err)
		}
	}
	if more && n > inside {
		found(n-inside, true)
	}
	return nil
}

// BaseReadable reports whether the base, if there is one, can be opened.
func (f *Files) BaseReadable() bool {
	c := f.chain.Load()
	if !c.based() {
		return true
	}
	_, err := c.base.get()
	return err == nil
}

// ReopenBase makes the next read open the base again, because its files were replaced. ReopenBase must not run
// concurrently with CopyDown.
func (f *Files) ReopenBase() {
	f.maps.Lock()
	defer f.maps.Unlock()
	l := f.chain.Load().base
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.base != nil {
		_ = l.base.Close() // nothing was written
		l.base = nil
	}
}
