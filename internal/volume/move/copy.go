package move

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
)

const (
	// chunkSize is the size of one read or write, and queueDepth is the number in flight.
	chunkSize  = 1 << 20
	queueDepth = 16
	// windowSize is the amount of existing data that is copied between two rounds of changes.
	windowSize = 32 << 20
	// If a round has more than maxBacklogBytes or maxBacklogWrites to copy, the volume pauses for
	// that round. A move therefore finishes even if the workload writes faster than the target.
	maxBacklogBytes  = 32 << 20
	maxBacklogWrites = 1024
	// requestTimeout limits how long a stalled target can keep the volume paused.
	requestTimeout = 20 * time.Second
)

// Sparse is implemented by a source that can list its data, so that a move skips the holes.
type Sparse interface {
	// DataRanges returns sorted ranges that cover all data that was written before the call.
	DataRanges(ctx context.Context) ([]volume.Range, error)
}

// dirtyLog collects the ranges that have changed on the source. It is safe for concurrent use.
type dirtyLog struct {
	mu sync.Mutex
	// Zeroed ranges are kept apart, because one trim can cover far more than could be read back.
	written, zeroed []volume.Range
}

func (d *dirtyLog) add(r volume.Range, zeroed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if zeroed {
		d.zeroed = append(d.zeroed, r)
	} else {
		d.written = append(d.written, r)
	}
}

// take empties the log, and returns its ranges without overlaps.
func (d *dirtyLog) take() (written, zeroed []volume.Range) {
	d.mu.Lock()
	written, zeroed, d.written, d.zeroed = d.written, d.zeroed, nil, nil
	d.mu.Unlock()
	return volume.MergeRanges(written), volume.MergeRanges(zeroed)
}

// copier copies a volume that is in use to a blank target.
//
// A change is logged after it completes, and its range is copied in a later round. Rounds do not
// overlap, so the last copy of every range starts after the range's last change.
type copier struct {
	source, target volume.Attachment
	dirty          dirtyLog
	gate           sync.Locker // pauses the volume's users
	progress       *atomic.Int64
}

// copyAll copies the existing data, and the changes that are made meanwhile.
func (c *copier) copyAll(ctx context.Context) error {
	ranges, err := dataRanges(ctx, c.source)
	if err != nil {
		return fmt.Errorf("list the volume's data: %w", err)
	}
	// Listing can take minutes. The target is still blank, so the changes so far count as existing data.
	written, _ := c.dirty.take()
	ranges = volume.MergeRanges(append(ranges, written...))
	for window := range volume.SplitRanges(ranges, windowSize) {
		if err := c.copyRanges(ctx, []volume.Range{window}, true); err != nil {
			return err
		}
		c.progress.Store(window.End)
		if err := c.copyChanges(ctx, true); err != nil {
			return err
		}
	}
	c.progress.Store(c.source.Size())
	return nil
}

// synchronize makes every change that completed before the call durable on the target.
func (c *copier) synchronize(ctx context.Context) error {
	if err := c.copyChanges(ctx, false); err != nil {
		return err
	}
	return do(ctx, "target", c.target, &volume.Request{Op: volume.OpFlush})
}

// copyChanges runs one round. Zeroing comes first, because a written range is read from the source
// and is therefore correct whichever change was last. If throttle is true, a large backlog pauses the volume.
func (c *copier) copyChanges(ctx context.Context, throttle bool) error {
	written, zeroed := c.dirty.take()
	windows := volume.SplitRanges(zeroed, windowSize)
	err := volume.ForEachRange(ctx, windows, queueDepth, func(ctx context.Context, r volume.Range) error {
		return do(ctx, "target", c.target, &volume.Request{Op: volume.OpZero, Off: r.Start, Len: r.Len()})
	})
	if err != nil {
		return err
	}
	if throttle && (len(written) > maxBacklogWrites || volume.TotalLen(written) > maxBacklogBytes) {
		c.gate.Lock()
		defer c.gate.Unlock()
	}
	return c.copyRanges(ctx, written, false)
}

func (c *copier) copyRanges(ctx context.Context, ranges []volume.Range, skipZeros bool) error {
	chunks := volume.SplitRanges(ranges, chunkSize)
	return volume.ForEachRange(ctx, chunks, queueDepth, func(ctx context.Context, r volume.Range) error {
		read := &volume.Request{Op: volume.OpRead, Off: r.Start, Len: r.Len(), Data: make([]byte, r.Len())}
		if err := do(ctx, "source", c.source, read); err != nil {
			return err
		}
		write := volume.SparseWrite(r.Start, read.Data)
		if skipZeros && write.Op == volume.OpZero {
			return nil
		}
		return do(ctx, "target", c.target, write)
	})
}

// do executes a request. After an error, the device may still be using the request.
func do(ctx context.Context, role string, device volume.Attachment, r *volume.Request) (err error) {
	done, op := make(chan error, 1), r.Op
	r.Done = func(err error) { done <- err }
	device.Submit(r)
	select {
	case err = <-done:
	case <-time.After(requestTimeout):
		status := device.Status()
		err = fmt.Errorf("timed out after %v (%s)", requestTimeout,
			strings.TrimSpace(record.FormatEnum(status.GetCondition())+" "+status.GetDetail()))
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s on the %s: %w", op, role, err)
	}
	return nil
}

// dataRanges returns the ranges of a device that may hold data.
func dataRanges(ctx context.Context, device volume.Device) (ranges []volume.Range, err error) {
	if sparse, ok := device.(Sparse); ok {
		return sparse.DataRanges(ctx)
	}
	off, size := int64(0), device.Size()
	extents, more := device.(nbd.Extents)
	for more && off < size && err == nil {
		start := off
		err = extents.Extents(off, size-off, func(n int64, _, zero bool) bool {
			if !zero { // Whole chunks keep the list short for a fragmented volume.
				ranges = append(ranges, volume.Range{
					Start: off / chunkSize * chunkSize, End: min(size, (off+n+chunkSize-1)/chunkSize*chunkSize),
				})
			}
			off += n
			return off < size
		})
		more = off > start
	}
	return volume.MergeRanges(append(ranges, volume.Range{Start: off, End: size})), err
}
