package local

import (
	"context"
	"fmt"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file maintains the checksums of an attached volume, and the list of damaged ranges in its record (D1).

const (
	// checkpointInterval bounds the age of the writes whose regions lose their checksums in a power failure.
	checkpointInterval = 5 * time.Minute
	// inspectBytes is the unit in which damage is examined, and maxSuspects bounds the units that wait for that.
	inspectBytes = 1 << 20
	maxSuspects  = 1024
)

// maintain runs until the attachment ends.
func (a *attachment) maintain() {
	checkpoints := time.NewTicker(checkpointInterval)
	defer checkpoints.Stop()
	a.recheck(volume.Range{End: a.Size()})
	for {
		var err error
		select {
		case <-a.ctx.Done():
			return
		case <-checkpoints.C:
			err = a.file.Checkpoint(a.sync)
			a.recheck(volume.Range{End: a.Size()}) // The queue may have overflowed.
		case off := <-a.suspects:
			err = a.inspect(volume.Range{Start: off, End: min(off+inspectBytes, a.Size())})
			a.uninspected.Add(-1)
		}
		if err != nil && a.ctx.Err() == nil {
			a.store.opts.Log.Warn("failed to maintain the checksums", "volume", a.name, "err", err)
		}
	}
}

// recompute runs until all data has checksums, or the attachment ends.
func (a *attachment) recompute() {
	for {
		for _, off := range a.file.Unverified() {
			began := time.Now()
			if err := a.file.Recompute(off); err != nil {
				a.note("disk-unreadable", fmt.Sprintf("the region at offset %d is read without checksums: %v", off, err))
			}
			if backoff.Sleep(a.ctx, time.Since(began)) != nil { // Leave half of the disk's time to the guest.
				return
			}
		}
		if len(a.file.Unverified()) == 0 || backoff.Sleep(a.ctx, checkpointInterval) != nil {
			return
		}
	}
}

// suspect schedules the inspection of a range.
func (a *attachment) suspect(r volume.Range) {
	for off := r.Start - r.Start%inspectBytes; off < r.End; off += inspectBytes {
		a.uninspected.Add(1)
		select {
		case a.suspects <- off:
		default:
			a.uninspected.Add(-1)
			return // A later read or checkpoint finds the rest.
		}
	}
}

// awaitInspections lets a short attachment record the damage that it has found.
func (a *attachment) awaitInspections() {
	ctx, cancel := context.WithTimeout(a.ctx, closeTimeout)
	defer cancel()
	for a.uninspected.Load() > 0 && ctx.Err() == nil {
		_ = retryPauses.Wait(ctx, 1)
	}
}

// recheck schedules the inspection of the recorded damage within a range, which may have been overwritten.
func (a *attachment) recheck(r volume.Range) {
	for _, damaged := range volume.DamagedWithin(a.recorded.Load(), r) {
		a.suspect(damaged)
	}
}

// inspect corrects the record's list of damaged ranges within a range.
func (a *attachment) inspect(r volume.Range) error {
	lost, err := a.file.Damaged(r)
	found := &volume.Finding{Checked: r, Lost: lost}
	if err != nil || !found.Changes(a.recorded.Load()) {
		return err
	}
	if len(lost) > 0 {
		a.note("data-damaged", fmt.Sprintf("%d bytes in the region at offset %d are damaged, and cannot be read",
			volume.TotalLen(lost), r.Start))
	}
	v, err := volume.UpdateInEpoch(a.ctx, a.store.opts.Catalog, a.id, a.epoch, func(v *catalogv1.Volume) error {
		v.DamagedRanges = found.AppliedTo(v)
		return nil
	})
	if err != nil {
		return err
	}
	if a.recorded.Store(v); len(v.GetDamagedRanges()) == 0 {
		a.clearNote("data-damaged")
	}
	a.recheck(r) // A write may have healed the range before it was in the record.
	return nil
}
