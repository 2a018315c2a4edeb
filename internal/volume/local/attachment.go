package local

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

const (
	// maxInFlight is how many requests are under way at once.
	maxInFlight = 256
	// closeTime is how long an attachment that is given up waits for its disk.
	closeTime = 2 * time.Second
)

// retryPauses are those between attempts at what waits for room or for the catalog.
var retryPauses = backoff.Pauses{First: 100 * time.Millisecond, Longest: time.Second}

// errAbandoned is the reason of an attachment that was given up unclean.
var errAbandoned = errors.New("the attachment was given up")

// attachment is a volume.Attachment. Requests that overlap may be carried out in any
// order, as on any disk: there is no copy that they would have to reach in the same one.
type attachment struct {
	store *Store
	id    string
	name  string
	epoch uint64
	size  atomic.Int64
	slots chan struct{} // one for each request under way

	ctx    context.Context // ends with the attachment
	cancel context.CancelFunc
	opened chan struct{} // closed when file is set: it serves
	ready  chan struct{}
	// settled closes ready: it serves, or it never will.
	settled func()
	done    chan struct{}
	idle    chan struct{}  // nothing touches the file any more
	wg      sync.WaitGroup // who touches the file, or waits for it

	file layer.File
	// syncing is held from the look at failed until the outcome of a sync is in it; syncs
	// counts those that were begun.
	syncing sync.Mutex
	syncs   atomic.Uint64

	mu      sync.Mutex
	closing bool // no more requests are taken
	over    bool
	err     error
	pending map[*volume.Request]bool
	failed  error // the disk's
	closed  error // why the file can't be opened yet
	full    int   // requests that wait for room
	noted   map[string]bool
}

func newAttachment(s *Store, v *argonv1.Volume) *attachment {
	a := &attachment{
		store: s, id: v.GetMeta().GetId(), name: v.GetMeta().GetName(), epoch: v.GetEpoch(),
		slots: make(chan struct{}, maxInFlight), pending: map[*volume.Request]bool{},
		noted: map[string]bool{}, opened: make(chan struct{}), ready: make(chan struct{}), done: make(chan struct{}), idle: make(chan struct{}),
	}
	a.settled = sync.OnceFunc(func() { close(a.ready) })
	a.size.Store(int64(v.GetSizeBytes()))
	a.ctx, a.cancel = context.WithCancel(context.Background())
	return a
}

// begin serves once nothing of an earlier attachment is under way, and then watches the
// record until the end.
func (a *attachment) begin(before *attachment, replicaID uint32, guestRuns bool) {
	if before != nil {
		before.end(volume.ErrDeposed)
		select {
		case <-before.idle:
		case <-a.ctx.Done():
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
	a.settled()
	for {
		changed := a.store.opts.View.VolumeChanged(a.id)
		var again <-chan time.Time
		if err := a.follow(a.store.opts.View.Volume(a.id)); err != nil {
			again = time.After(retryPauses.Longest)
		}
		select {
		case <-changed:
		case <-again:
		case <-a.ctx.Done():
			return
		}
	}
}

// open opens the file, however long that takes; nil if the attachment ends before.
func (a *attachment) open(replicaID uint32) layer.File {
	for failures := 1; ; failures++ {
		f, err := a.store.open(a.id, replicaID)
		if err == nil {
			return f
		}
		a.mu.Lock()
		a.closed = err
		a.mu.Unlock()
		if retryPauses.Wait(a.ctx, failures) != nil {
			return nil
		}
	}
}

// follow does what the record asks for.
func (a *attachment) follow(v *argonv1.Volume) error {
	switch {
	case v.GetEpoch() > a.epoch:
		go a.end(volume.ErrDeposed)
	case v.GetEpoch() == a.epoch && int64(v.GetDesiredSizeBytes()) > a.size.Load():
		err := a.grow(int64(v.GetDesiredSizeBytes()))
		if err != nil && a.ctx.Err() == nil {
			a.note("growth-delayed", fmt.Sprintf("the volume cannot grow yet: %v", err))
		}
		return err
	}
	return nil
}

func (a *attachment) grow(size int64) error {
	has, err := a.file.Size()
	if err == nil && has < size { // it may be larger than a catalog from a backup says
		err = a.file.Truncate(size)
	}
	if err == nil {
		err = a.sync()
	}
	if err != nil {
		return err
	}
	err = a.record(a.ctx, func(v *argonv1.Volume) {
		v.SizeBytes = max(v.GetSizeBytes(), uint64(size))
		if v.GetDesiredSizeBytes() <= v.GetSizeBytes() {
			v.DesiredSizeBytes = 0
		}
	})
	if err == nil {
		a.size.Store(size)
		a.overcome("growth-delayed")
	}
	return err
}

// record changes the volume's record while this is its newest attachment, however long
// the catalog takes.
func (a *attachment) record(ctx context.Context, change func(*argonv1.Volume)) error {
	for failures := 1; ; failures++ {
		_, err := a.store.opts.Catalog.UpdateVolume(ctx, a.id, func(v *argonv1.Volume) error {
			if err := volume.Deposed(v, a.epoch); err != nil {
				return err
			}
			change(v)
			return nil
		})
		if err == nil || errors.Is(err, volume.ErrDeposed) {
			return err
		}
		if retryPauses.Wait(ctx, failures) != nil {
			return errors.Join(err, ctx.Err())
		}
	}
}

// overcome has the operator told when it happens again.
func (a *attachment) overcome(reason string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.noted, reason)
}

// note tells the operator, once of each thing until it is overcome.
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

// Status implements volume.Attachment.
func (a *attachment) Status() *argonv1.VolumeStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	st := &argonv1.VolumeStatus{VolumeId: a.id, Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
	switch {
	case a.over:
		st.Condition = argonv1.VolumeCondition_VOLUME_CONDITION_REFUSED
	case a.full > 0:
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_FULL, "its server's disk has no room: free some space there"
	case a.failed != nil:
		st.Detail = "though its server's disk failed: writes are refused, and some may be lost; once the disk is well, stop what uses it and start that again"
	case !isClosed(a.opened) && a.closed != nil:
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, fmt.Sprintf("for its file: %v", a.closed)
	case !isClosed(a.opened):
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, "for its server's disk, which is still busy with what it was asked for before"
	}
	return st
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Detach implements volume.Attachment.
func (a *attachment) Detach(ctx context.Context) error {
	flushed := make(chan error, 1)
	a.mu.Lock()
	if !a.over {
		a.closing = true
		a.wg.Go(func() { flushed <- a.settle() })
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
		err = a.record(ctx, func(v *argonv1.Volume) { v.Attachment, v.Clean = nil, true })
	}
	if err != nil {
		a.end(errors.Join(errAbandoned, err))
		return fmt.Errorf("detach volume %s: %w", a.name, err)
	}
	a.end(nil)
	return nil
}

// settle waits for what is under way, and puts it on the disk.
func (a *attachment) settle() error {
	select {
	case <-a.opened:
	case <-a.ctx.Done():
		return a.ctx.Err()
	}
	for range maxInFlight { // all slots: nobody has one
		select {
		case a.slots <- struct{}{}:
		case <-a.ctx.Done():
			return a.ctx.Err()
		}
	}
	return a.sync()
}

// Abandon implements volume.Attachment.
func (a *attachment) Abandon() { a.end(errAbandoned) }

// end ends it, once, and returns when it is over. What a disk that hangs was asked for
// is answered, and its memory stays the disk's.
func (a *attachment) end(err error) {
	a.mu.Lock()
	if a.over {
		a.mu.Unlock()
		<-a.done
		return
	}
	a.closing, a.over, a.err = true, true, err
	a.mu.Unlock()
	a.cancel()
	go func() {
		a.wg.Wait()
		if a.file != nil {
			_ = a.file.Close() // whoever had to know of an error has asked for a flush
		}
		close(a.idle)
	}()
	late := time.NewTimer(closeTime)
	defer late.Stop()
	select {
	case <-a.idle:
	case <-late.C:
	}
	a.mu.Lock()
	left := a.pending
	a.pending = nil
	a.mu.Unlock()
	for r := range left {
		r.Kept = true
		r.Done(fmt.Errorf("%w: its server's disk does not answer", volume.ErrClosed))
	}
	a.settled()
	close(a.done)
}
