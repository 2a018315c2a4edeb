package local

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// closeTimeout is how long an ending attachment waits for in-flight disk I/O before it fails
// the remaining requests.
const closeTimeout = 2 * time.Second

// retryPauses is the backoff for operations that wait for free space or the catalog.
var retryPauses = backoff.Exponential{Initial: 100 * time.Millisecond, Max: time.Second}

// errAbandoned is the error of an attachment that ended uncleanly.
var errAbandoned = errors.New("volume attachment was abandoned without a clean detach")

// attachment implements volume.Attachment. Overlapping requests may execute in any order, as on any
// disk, because there is no other replica that must see the same order.
type attachment struct {
	store *Store
	id    string
	name  string
	epoch uint64
	size  atomic.Int64
	slots chan struct{} // semaphore for in-flight requests

	ctx    context.Context // canceled when the attachment ends
	cancel context.CancelFunc
	opened chan struct{} // closed once file is set and requests can be served
	ready  chan struct{}
	// markReady closes the ready channel. It is called when the attachment starts serving or ends.
	markReady func()
	done      chan struct{}
	idle      chan struct{}  // closed when nothing uses the file any more
	wg        sync.WaitGroup // goroutines that use the file or wait for it

	file *layer.Flat
	// recorded is the volume's record as of the last change to its damaged ranges. suspects holds the offsets to inspect.
	recorded atomic.Pointer[catalogv1.Volume]
	suspects chan int64
	// uninspected counts the suspects, including the one that is being inspected.
	uninspected atomic.Int32
	// The syncing mutex serializes syncs of the volume's file. A goroutine locks the mutex before
	// it checks a.failed, and unlocks the mutex only after it has stored its sync result in
	// a.failed. The syncs field counts the syncs that have started.
	syncing sync.Mutex
	syncs   atomic.Uint64

	mu              sync.Mutex
	closing         bool // new requests are rejected
	ended           bool
	err             error
	pending         map[*volume.Request]bool
	failed          error // first disk error
	openErr         error // why the file cannot be opened yet
	waitingForSpace int   // number of requests waiting for free space
	noted           map[string]bool
}

func newAttachment(s *Store, v *catalogv1.Volume) *attachment {
	a := &attachment{
		store: s, id: v.GetMeta().GetId(), name: v.GetMeta().GetName(), epoch: v.GetEpoch(),
		slots: make(chan struct{}, volume.MaxInFlight), pending: map[*volume.Request]bool{},
		noted: map[string]bool{}, opened: make(chan struct{}), ready: make(chan struct{}), done: make(chan struct{}),
		idle: make(chan struct{}), suspects: make(chan int64, maxSuspects),
	}
	a.recorded.Store(v)
	a.markReady = sync.OnceFunc(func() { close(a.ready) })
	a.size.Store(int64(v.GetSizeBytes()))
	a.ctx, a.cancel = context.WithCancel(context.Background())
	return a
}

// run waits until the previous attachment is idle, starts serving, and then watches the volume's
// record until the attachment ends.
func (a *attachment) run(previous *attachment, replicaID uint32, guestRuns bool) {
	if previous != nil {
		previous.end(volume.ErrDeposed)
		<-previous.idle // Wait even if this attachment ends, because the next one waits only for this one.
		if a.ctx.Err() != nil {
			return
		}
	}
	if a.file = a.open(replicaID); a.file == nil {
		return
	}
	a.mu.Lock()
	a.failed = a.store.failure(a.id, guestRuns)
	a.mu.Unlock()
	close(a.opened)
	a.markReady()
	a.wg.Go(a.maintain)
	a.wg.Go(a.recompute)
	for {
		changed := a.store.opts.View.VolumeChanged(a.id)
		var again <-chan time.Time
		if err := a.reconcile(a.store.opts.View.Volume(a.id)); err != nil {
			again = time.After(retryPauses.Max)
		}
		select {
		case <-changed:
		case <-again:
		case <-a.ctx.Done():
			return
		}
	}
}

// open opens the file, retrying indefinitely. It returns nil if the attachment ends first.
func (a *attachment) open(replicaID uint32) *layer.Flat {
	for failures := 1; ; failures++ {
		f, err := a.store.openChecked(a.id, replicaID)
		if err == nil {
			if err = f.Grow(a.Size()); err == nil { // The checksums then show which data a truncated file has lost.
				return f
			}
			err = errors.Join(err, f.Close())
		}
		a.mu.Lock()
		a.openErr = err
		a.mu.Unlock()
		if retryPauses.Wait(a.ctx, failures) != nil {
			return nil
		}
	}
}

// reconcile ends the attachment if the volume's record has a newer epoch, and grows the file if the
// record asks for a larger size.
func (a *attachment) reconcile(v *catalogv1.Volume) error {
	switch {
	case v.GetEpoch() > a.epoch:
		go a.end(volume.ErrDeposed)
	case v.GetEpoch() == a.epoch && int64(v.GetDesiredSizeBytes()) > a.size.Load():
		err := a.grow(int64(v.GetDesiredSizeBytes()))
		if err != nil && a.ctx.Err() == nil {
			a.note("growth-delayed", fmt.Sprintf("volume resize is delayed: %v", err))
		}
		return err
	}
	return nil
}

func (a *attachment) grow(size int64) error {
	if err := a.sync(); err != nil { // A disk that has failed must not change.
		return err
	}
	if err := errors.Join(a.file.Grow(size), a.sync()); err != nil {
		return err
	}
	err := a.record(a.ctx, func(v *catalogv1.Volume) {
		v.SizeBytes = max(v.GetSizeBytes(), uint64(size))
		if v.GetDesiredSizeBytes() <= v.GetSizeBytes() {
			v.DesiredSizeBytes = 0
		}
	})
	if err == nil {
		a.size.Store(size)
		a.clearNote("growth-delayed")
	}
	return err
}

// record updates the volume's record, retrying until ctx is done. It returns volume.ErrDeposed if
// the volume has a newer attachment.
func (a *attachment) record(ctx context.Context, change func(*catalogv1.Volume)) error {
	_, err := volume.UpdateInEpoch(ctx, a.store.opts.Catalog, a.id, a.epoch, func(v *catalogv1.Volume) error {
		change(v)
		return nil
	})
	return err
}

// clearNote allows the event with this reason to be reported again.
func (a *attachment) clearNote(reason string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.noted, reason)
}

// note reports an event to the operator, once per reason until clearNote is called.
func (a *attachment) note(reason, message string) {
	a.mu.Lock()
	known := a.noted[reason]
	a.noted[reason] = true
	a.mu.Unlock()
	if known {
		return
	}
	a.store.opts.Log.Warn(message, "volume", a.name, "reason", reason)
	if a.store.opts.Note != nil {
		a.store.opts.Note(a.id, volume.Note{Severity: argonv1.Severity_SEVERITY_ERROR, Reason: reason, Message: message})
	}
}

// Size implements volume.Device.
func (a *attachment) Size() int64 { return a.size.Load() }

// Ready implements volume.Attachment.
func (a *attachment) Ready() <-chan struct{} { return a.ready }

// Done implements volume.Attachment.
func (a *attachment) Done() <-chan struct{} { return a.done }

// Err implements volume.Attachment.
func (a *attachment) Err() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.err
}

// Promise implements volume.Promiser. No other server can attach a local volume.
func (a *attachment) Promise(context.Context, time.Duration) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ended {
		return fmt.Errorf("request promises for volume %s: %w", a.name, volume.ErrClosed)
	}
	return nil
}

// Status implements volume.Attachment.
func (a *attachment) Status() *argonv1.PrimaryStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	st := &argonv1.PrimaryStatus{VolumeId: a.id, Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
	switch {
	case a.ended:
		st.Condition = argonv1.VolumeCondition_VOLUME_CONDITION_REFUSED
	case a.waitingForSpace > 0:
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_FULL, "the server's disk is full: free up space on it"
	case a.failed != nil:
		st.Detail = "but the server's disk failed: writes are rejected and some may be lost; " +
			"after repairing the disk, restart the workload that uses the volume"
	case !chans.IsClosed(a.opened) && a.openErr != nil:
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, fmt.Sprintf("for the volume file: %v", a.openErr)
	case !chans.IsClosed(a.opened):
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, "for the server's disk to finish earlier requests"
	}
	return st
}

// Detach implements volume.Attachment.
func (a *attachment) Detach(ctx context.Context) error {
	flushed := make(chan error, 1)
	a.mu.Lock()
	if !a.ended {
		a.closing = true
		a.wg.Go(func() { flushed <- a.drain() })
	}
	a.mu.Unlock()
	var err error
	select {
	case err = <-flushed:
	case <-ctx.Done():
		err = ctx.Err()
	case <-a.done:
		return a.Err()
	}
	if err == nil {
		err = a.record(ctx, func(v *catalogv1.Volume) { v.Attachment, v.Clean = nil, true })
	}
	if err != nil {
		a.end(errors.Join(errAbandoned, err))
		return fmt.Errorf("detach volume %s: %w", a.name, err)
	}
	a.end(nil)
	return nil
}

// drain waits for in-flight requests and then syncs the file.
func (a *attachment) drain() error {
	select {
	case <-a.opened:
	case <-a.ctx.Done():
		return a.ctx.Err()
	}
	for range volume.MaxInFlight { // acquire every slot
		select {
		case a.slots <- struct{}{}:
		case <-a.ctx.Done():
			return a.ctx.Err()
		}
	}
	a.awaitInspections()
	_ = a.file.Checkpoint(a.sync) // Without it, only the checksums are at risk.
	return a.sync()
}

// Abandon implements volume.Attachment.
func (a *attachment) Abandon() { a.end(errAbandoned) }

// end ends the attachment and waits until it is done. It is idempotent. Requests stuck on a hung
// disk are failed, and their buffers are marked as retained.
func (a *attachment) end(err error) {
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		<-a.done
		return
	}
	a.closing, a.ended, a.err = true, true, err
	a.mu.Unlock()
	a.cancel()
	go func() {
		a.wg.Wait()
		if a.file != nil {
			_ = a.file.Close() // any caller that needs to see write errors has flushed
		}
		close(a.idle)
	}()
	select {
	case <-a.idle:
	case <-time.After(closeTimeout):
	}
	a.mu.Lock()
	left := a.pending
	a.pending = nil
	a.mu.Unlock()
	for r := range left {
		r.Retained = true
		r.Done(fmt.Errorf("%w: the server's disk is not responding", volume.ErrClosed))
	}
	a.markReady()
	close(a.done)
}
