package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume"
)

const (
	// queueDepth is the number of chunks in flight for one request, or for one background copy.
	queueDepth = 10
	// sharedSlots limits a server's chunks in flight, separately for requests and background copies.
	// Each volume has one more slot of either kind, so that stalled volumes cannot starve the others.
	sharedSlots = 32
	// yieldTime is how long the background copy slows down after a request has needed a download.
	yieldTime = 500 * time.Millisecond
)

var (
	retryPauses = backoff.Exponential{Initial: 100 * time.Millisecond, Max: 5 * time.Second}
	// Damage lasts until a backup uploads the chunk again, or an operator repairs the target.
	damagePauses = backoff.Exponential{Initial: 10 * time.Second, Max: time.Minute}
)

type semaphore chan struct{}

// acquire takes a slot from either semaphore, and returns that semaphore. It returns nil if ctx is done.
func acquire(ctx context.Context, own, shared semaphore) semaphore {
	select {
	case own <- struct{}{}:
		return own
	case shared <- struct{}{}:
		return shared
	case <-ctx.Done():
		return nil
	}
}

func (a *attachment) demandSlot(ctx context.Context) semaphore {
	now := time.Now()
	a.lastDemand.Store(&now)
	return acquire(ctx, a.demand, a.env.demand)
}

func (a *attachment) backgroundSlot(ctx context.Context) semaphore {
	if last := a.lastDemand.Load(); last != nil && time.Since(*last) < yieldTime {
		return acquire(ctx, a.background, nil)
	}
	return acquire(ctx, a.background, a.env.background)
}

// fill copies the whole blob in the background.
func (a *attachment) fill() {
	<-a.Ready()
	if a.copyWithRetries(volume.Range{End: a.progress.size}, a.backgroundSlot) {
		a.requestCommit()
	}
}

// copyWithRetries copies the missing chunks of a range. It reports false if the attachment ends first.
func (a *attachment) copyWithRetries(r volume.Range, slot func(context.Context) semaphore) bool {
	for failures := 1; ; failures++ {
		err := a.copyRange(r, slot)
		if err == nil {
			return true
		}
		pauses := retryPauses
		if errors.Is(err, volume.ErrDamaged) {
			pauses = damagePauses
		}
		if pauses.Wait(a.ctx, failures) != nil {
			return false
		}
	}
}

// copyRange makes one attempt. It continues after a damaged chunk, but stops at a transient error.
func (a *attachment) copyRange(r volume.Range, slot func(context.Context) semaphore) error {
	var damaged atomic.Bool
	g, ctx := errgroup.WithContext(a.ctx)
	g.SetLimit(queueDepth)
	for window := range a.progress.units(r, windowSize) {
		if err := a.loadMap(window); err != nil {
			return cmp.Or(g.Wait(), err)
		}
		for _, chunk := range a.progress.missing(intersect(r, window)) {
			held := slot(ctx)
			if held == nil {
				return cmp.Or(g.Wait(), ctx.Err())
			}
			g.Go(func() error {
				defer func() { <-held }()
				if err := a.copyChunk(chunk); !errors.Is(err, volume.ErrDamaged) {
					return err
				}
				damaged.Store(true)
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil || !damaged.Load() {
		return err
	}
	return volume.ErrDamaged
}

// download runs an operation on a range, and records its outcome. Concurrent callers share one run.
func (a *attachment) download(operation string, r volume.Range, run func() error) error {
	operation = fmt.Sprintf("%s bytes %d-%d", operation, r.Start, r.End-1)
	_, err, _ := a.downloads.Do(operation, func() (any, error) {
		err := run()
		if a.ctx.Err() == nil {
			a.progress.report(operation, err)
		}
		return nil, err
	})
	return err
}

// loadMap finds the chunks of a window that hold data, unless they are known.
func (a *attachment) loadMap(window volume.Range) error {
	return a.download("map", window, func() error {
		if a.progress.isMapped(window) {
			return nil
		}
		if size := a.record.GetRestore().GetBlob().GetSizeBytes(); size > a.record.GetSizeBytes() {
			return fmt.Errorf("the backup has %d bytes, more than the volume: %w", size, volume.ErrDamaged)
		}
		data, err := a.env.Source.Map(a.ctx, a.record, window.Start, window.Len())
		if errors.Is(err, volume.ErrDamaged) {
			return fmt.Errorf("%w (allowing damage does not help, because all data depends on this index)", err)
		}
		if err != nil {
			return err
		}
		return a.progress.setMap(window, data)
	})
}

func (a *attachment) copyChunk(chunk volume.Range) error {
	return a.download("copy", chunk, func() error {
		if len(a.progress.missing(chunk)) == 0 {
			return nil // Another task has copied the chunk, and a client may have overwritten it since.
		}
		buf := a.env.buffers.Get().(*[chunkSize]byte)
		err := a.env.Source.ReadChunk(a.ctx, a.record, buf[:chunk.Len()], chunk.Start)
		lost := errors.Is(err, volume.ErrDamaged) && a.allowsDamage()
		if lost {
			clear(buf[:])
		} else if err != nil {
			a.env.buffers.Put(buf)
			return err
		}
		clear(buf[chunk.Len():])
		write := volume.SparseWrite(chunk.Start, buf[:roundUp(chunk.Len(), volume.SectorSize)])
		if err := a.do(write); err != nil {
			return err
		}
		if !write.Retained {
			a.env.buffers.Put(buf)
		}
		a.progress.setCopied(chunk, lost)
		return nil
	})
}

// allowsDamage reports whether the user accepts zeros for damaged chunks. The user may decide that
// while the volume is attached.
func (a *attachment) allowsDamage() bool {
	return a.record.GetRestore().GetAllowDamage() || a.env.View.Volume(a.record.GetMeta().GetId()).GetRestore().GetAllowDamage()
}
