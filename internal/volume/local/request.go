package local

import (
	"errors"
	"fmt"
	"os"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// Submit implements volume.Device. It blocks while volume.MaxInFlight requests are in flight.
func (a *attachment) Submit(r *volume.Request) {
	select {
	case a.slots <- struct{}{}:
	case <-a.ctx.Done():
		go r.Done(volume.ErrClosed)
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closing {
		<-a.slots
		go r.Done(volume.ErrClosed)
		return
	}
	a.pending[r] = true
	// Use a copy, because the caller owns r again after Done, even if the disk is still hung.
	req := *r
	a.wg.Go(func() {
		err := a.execute(&req)
		a.mu.Lock()
		mine := a.pending[r]
		delete(a.pending, r)
		a.mu.Unlock()
		<-a.slots
		if mine {
			r.Done(err)
		}
	})
}

func (a *attachment) execute(r *volume.Request) error {
	select {
	case <-a.opened:
	case <-a.ctx.Done():
		return volume.ErrClosed
	}
	if err := r.CheckRange(a.Size()); err != nil {
		return err
	}
	switch {
	case r.Op == volume.OpRead:
		return a.read(r)
	case r.Op == volume.OpFlush:
		return a.sync()
	case r.Op == volume.OpWrite && a.file.HasMarker(r.Data):
		return fmt.Errorf("write at offset %d: the data contains the marker of a lost sector", r.Off)
	}
	err := a.change(r)
	a.recheck(volume.Range{Start: r.Off, End: r.Off + r.Len})
	if err == nil && r.FUA {
		err = a.sync()
	}
	return err
}

func (a *attachment) read(r *volume.Request) error {
	err := a.file.ReadAt(r.Data, r.Off)
	if errors.Is(err, volume.ErrDamaged) {
		a.suspect(volume.Range{Start: r.Off, End: r.Off + r.Len})
	} else if err != nil {
		a.note("disk-unreadable", fmt.Sprintf("disk read failed and the volume has no other replica: %v", err))
	}
	return err
}

// change executes a modifying request, waiting for free space if necessary.
func (a *attachment) change(r *volume.Request) error {
	for failures := 1; ; failures++ {
		if err := a.diskError(); err != nil {
			return err
		}
		err := a.try(r)
		if !errors.Is(err, volume.ErrNoSpace) {
			return a.recordFailure(err)
		}
		if failures == 1 {
			a.addSpaceWaiters(1)
			defer a.addSpaceWaiters(-1)
		}
		a.note("volume-full", "the server's disk is full and writes are waiting: free up space on it")
		if retryPauses.Wait(a.ctx, failures) != nil {
			return volume.ErrClosed
		}
	}
}

// addSpaceWaiters adjusts the count of requests that wait for free space.
func (a *attachment) addSpaceWaiters(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waitingForSpace += n; a.waitingForSpace == 0 {
		delete(a.noted, "volume-full")
	}
}

func (a *attachment) try(r *volume.Request) error {
	if r.Op != volume.OpWrite {
		return mapNoSpace(a.file.Punch(r.Off, r.Len))
	}
	free, err := a.store.opts.FS.Free(a.store.opts.Dir)
	if err != nil {
		return err
	}
	if free < a.store.opts.ReserveBytes+uint64(r.Len) {
		return volume.ErrNoSpace
	}
	return mapNoSpace(a.file.WriteAt(r.Data, r.Off))
}

// mapNoSpace converts a disk-full error to ErrNoSpace.
func mapNoSpace(err error) error {
	if layer.IsFull(err) {
		return volume.ErrNoSpace
	}
	return err
}

// sync makes all acknowledged writes durable. The kernel reports a writeback error only once, so
// syncs are serialized; otherwise a concurrent sync could succeed before the error is recorded.
// Callers that arrive during a sync share the next one.
func (a *attachment) sync() error {
	started := a.syncs.Load()
	a.syncing.Lock()
	defer a.syncing.Unlock()
	if err := a.diskError(); err != nil || a.syncs.Load() > started {
		return err
	}
	a.syncs.Add(1)
	return a.recordFailure(a.file.Sync())
}

// recordFailure records a disk error. A later sync may succeed, but it cannot recover the data that
// a failed sync lost. Therefore no sync is attempted until the volume is attached again, and every
// write returns the recorded error. If the guest is still running when the volume is attached
// again, it must continue to get the error; see Store.failure.
func (a *attachment) recordFailure(err error) error {
	if err == nil {
		return nil
	}
	a.mu.Lock()
	first := a.failed == nil
	if first {
		a.failed = err
	}
	a.mu.Unlock()
	if first {
		if merr := os.WriteFile(a.store.failureMarker(a.id), []byte(err.Error()), 0o600); merr != nil {
			a.store.opts.Log.Error("failed to record disk failure", "volume", a.name, "err", merr)
		}
		a.note("disk-failed", fmt.Sprintf("the server's disk failed and the volume has no other replica: %v", err))
	}
	return err
}

func (a *attachment) diskError() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.failed
}

// Extents implements nbd.Extents.
func (a *attachment) Extents(off, length int64, found func(n int64, hole, zero bool) (more bool)) error {
	if !chans.IsClosed(a.opened) {
		return nil
	}
	return a.file.Extents(off, length, func(n int64, hole bool) bool { return found(n, hole, hole) })
}
