// Package restore fills a blank volume from a backup while the volume is in use. It wraps the
// attachment of every volume whose record has a VolumeRestore.
//
// Data is copied in chunks, in the background and on demand. A read waits until its chunks are on the
// volume. A write also waits until its segments are flushed and the catalog lists them as filled. No
// primary copies to a filled segment, so a restore that resumes after a failure never overwrites a
// client's write (docs/decisions/0106).
package restore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
)

// Source reads the blob that a volume's VolumeRestore names. Offsets are multiples of 1 MiB. An error
// matches volume.ErrDamaged if data is missing or corrupt. Any other error is transient.
type Source interface {
	// Map returns one bit for each MiB of a range, lowest bit first. A clear bit means all zeros.
	Map(ctx context.Context, v *catalogv1.Volume, off, length int64) ([]byte, error)
	// ReadChunk reads one MiB, or less at the end of the blob.
	ReadChunk(ctx context.Context, v *catalogv1.Volume, p []byte, off int64) error
}

// Catalog stores the volume records.
type Catalog interface {
	volume.Catalog
	// GetVolume returns a volume's current record.
	GetVolume(ctx context.Context, id string) (*catalogv1.Volume, error)
}

// Attacher attaches volumes and carries out their restores. It is safe for concurrent use.
type Attacher struct {
	Stores  volume.Attacher
	Catalog Catalog
	View    volume.View
	Source  Source
	// Note is called when a restore finishes or finds damage.
	Note func(volumeID string, n volume.Note)

	once               sync.Once
	background, demand semaphore
	buffers            sync.Pool // *[chunkSize]byte
}

// Attach implements volume.Attacher.
func (s *Attacher) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	inner, err := s.Stores.Attach(ctx, req)
	if err != nil {
		return nil, err
	}
	// A restore is requested only when a volume is created, so even a stale record can rule it out.
	if v := s.View.Volume(req.VolumeID); v != nil && v.GetRestore() == nil {
		return inner, nil
	}
	// The previous primary could record progress until the epoch changed.
	v, err := s.Catalog.GetVolume(ctx, req.VolumeID)
	if err == nil {
		err = volume.Deposed(v, req.Epoch+1)
	}
	if err != nil {
		inner.Abandon()
		return nil, fmt.Errorf("read the progress of the restore: %w", err)
	}
	if v.GetRestore() == nil {
		return inner, nil
	}
	return s.wrap(context.WithoutCancel(ctx), inner, v), nil
}

func (s *Attacher) wrap(ctx context.Context, inner volume.Attachment, v *catalogv1.Volume) *attachment {
	s.once.Do(func() {
		s.background, s.demand = make(semaphore, sharedSlots), make(semaphore, sharedSlots)
		s.buffers.New = func() any { return new([chunkSize]byte) }
	})
	a := &attachment{
		Attachment: inner, env: s, record: v, progress: newProgress(v),
		background: make(semaphore, 1), demand: make(semaphore, 1),
		commitNow: make(chan struct{}, 1), done: make(chan struct{}),
	}
	a.ctx, a.stop = context.WithCancel(ctx)
	a.tasks.Go(a.fill)
	a.tasks.Go(a.commitLoop)
	go func() {
		<-inner.Done()
		a.starting.Lock()
		a.stop()
		a.starting.Unlock()
		a.tasks.Wait()
		close(a.done)
	}()
	return a
}

// attachment delays each request until the embedded attachment has the data that the request needs.
type attachment struct {
	volume.Attachment
	env      *Attacher
	record   *catalogv1.Volume // as of the start of the epoch
	progress *progress
	finished atomic.Bool

	// background and demand each hold the one slot that the volume does not share.
	background, demand semaphore
	downloads          singleflight.Group
	lastDemand         atomic.Pointer[time.Time]
	waiting            atomic.Int64 // the number of delayed requests
	commitNow          chan struct{}

	ctx      context.Context
	stop     context.CancelFunc
	starting sync.Mutex // orders new tasks before the wait for all tasks
	tasks    sync.WaitGroup
	done     chan struct{}
}

// Unwrap returns the wrapped attachment.
func (a *attachment) Unwrap() volume.Attachment { return a.Attachment }

// Submit implements volume.Device.
func (a *attachment) Submit(r *volume.Request) {
	span := volume.Range{Start: r.Off, End: r.Off + r.Len}
	if a.finished.Load() || r.CheckRange(a.Size()) != nil || a.progress.isFilled(span) {
		a.Attachment.Submit(r)
		return
	}
	a.starting.Lock()
	defer a.starting.Unlock()
	if a.ctx.Err() != nil {
		r.Done(volume.ErrClosed)
		return
	}
	a.waiting.Add(1)
	a.tasks.Go(func() { a.submitWhenReady(r, span) })
}

func (a *attachment) submitWhenReady(r *volume.Request, span volume.Range) {
	defer a.waiting.Add(-1)
	var ready bool
	if r.Op.Changes() {
		ready = a.copyWithRetries(a.progress.widen(span), a.demandSlot) && a.awaitFilled(span)
	} else {
		ready = a.copyWithRetries(span, a.demandSlot)
	}
	if !ready {
		r.Done(volume.ErrClosed)
		return
	}
	r.Inline = false // A hung disk must not block this task.
	a.Attachment.Submit(r)
}

// Extents implements nbd.Extents. It reports nothing until the restore has finished, because a hole in
// the volume may be data in the backup.
func (a *attachment) Extents(off, length int64, found func(n int64, hole, zero bool) (more bool)) error {
	if device, ok := a.Attachment.(nbd.Extents); ok && a.finished.Load() {
		return device.Extents(off, length, found)
	}
	return nil
}

// Promise implements volume.Promiser.
func (a *attachment) Promise(ctx context.Context, d time.Duration) error {
	if promiser, ok := a.Attachment.(volume.Promiser); ok {
		return promiser.Promise(ctx, d)
	}
	return fmt.Errorf("request promises: %w", errors.ErrUnsupported)
}

// Status implements volume.Attachment.
func (a *attachment) Status() *argonv1.PrimaryStatus {
	status := a.Attachment.Status()
	serving := status.GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_SERVING
	if err := a.progress.problem(); err != nil && serving && a.waiting.Load() > 0 {
		status.Condition = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING
		status.Detail = "for data from its backup: " + describe(err)
	}
	return status
}

// Done implements volume.Attachment.
func (a *attachment) Done() <-chan struct{} { return a.done }

const detachGrace = time.Second

// Detach implements volume.Attachment. Requests that still wait for the backup after detachGrace fail with
// volume.ErrClosed, so that an unreachable target cannot prevent a clean detach.
func (a *attachment) Detach(ctx context.Context) error {
	for start := time.Now(); a.waiting.Load() > 0 && ctx.Err() == nil && time.Since(start) < detachGrace; {
		time.Sleep(detachGrace / 100)
	}
	a.stop()
	err := a.Attachment.Detach(ctx)
	<-a.done
	return err
}

// Abandon implements volume.Attachment.
func (a *attachment) Abandon() {
	a.stop()
	a.Attachment.Abandon()
	<-a.done
}

// do executes a request on the wrapped attachment.
func (a *attachment) do(r *volume.Request) error {
	done := make(chan error, 1)
	r.Done = func(err error) { done <- err }
	a.Attachment.Submit(r)
	if err := <-done; err != nil {
		return fmt.Errorf("%s volume: %w", r.Op, err)
	}
	return nil
}
