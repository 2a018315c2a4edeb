package rbd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	nbdproto "github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// This file implements the side of an attachment that its users see. The goroutine that opens the
// image and follows the volume's record is in session.go.

var (
	errAbandoned = errors.New("volume attachment was abandoned without a clean detach")
	errDetached  = errors.New("volume was detached")
)

// attachment implements volume.Attachment. If its gateway fails, it starts another one and sends the
// unfinished requests again.
type attachment struct {
	store *Store
	id    string
	epoch uint64
	image *argonv1.RbdImage // only the name and the store are current
	log   *slog.Logger
	size  atomic.Int64
	slots chan struct{} // semaphore for in-flight requests

	ctx       context.Context // canceled with the reason when the attachment ends
	end       context.CancelCauseFunc
	ready     chan struct{}
	markReady func()
	detach    chan struct{} // receives a value once Detach has drained the requests
	done      chan struct{}

	// A request holds a read lock on io while it uses session. The run goroutine holds the write lock
	// whenever the volume must not serve requests.
	io      sync.RWMutex
	session *session

	// These fields belong to the run goroutine.
	paused     bool
	record     *catalogv1.Volume // the newest record seen in this epoch
	exited     string            // the address of the last gateway that exited cleanly
	fenced     string            // the address that was blocklisted last
	background sync.WaitGroup

	// waiting completes the sentence "the volume is waiting". It is nil while the volume serves.
	waiting                     atomic.Pointer[string]
	rollbackDone, rollbackTotal atomic.Int64
}

func startAttachment(s *Store, v *catalogv1.Volume, i *argonv1.RbdImage) *attachment {
	a := &attachment{
		store: s, id: v.GetMeta().GetId(), epoch: v.GetEpoch(), image: i, record: v,
		log:   s.Log.With("volume", v.GetMeta().GetName(), "epoch", v.GetEpoch()),
		slots: make(chan struct{}, volume.MaxInFlight),
		ready: make(chan struct{}), detach: make(chan struct{}), done: make(chan struct{}),
	}
	a.markReady = sync.OnceFunc(func() { close(a.ready) })
	a.size.Store(int64(v.GetSizeBytes()))
	a.ctx, a.end = context.WithCancelCause(context.Background())
	a.waiting.Store(new("for store " + i.GetStore()))
	a.pause()
	go a.run()
	return a
}

// Size implements volume.Device.
func (a *attachment) Size() int64 { return a.size.Load() }

// Submit implements volume.Device.
func (a *attachment) Submit(r *volume.Request) {
	select {
	case a.slots <- struct{}{}:
		go func() {
			r.Done(a.execute(r))
			<-a.slots
		}()
	case <-a.ctx.Done():
		go r.Done(volume.ErrClosed)
	}
}

// maxIOErrors is the number of gateways that must report EIO for a request before the request fails. A
// damaged object would otherwise stall the whole volume forever.
const maxIOErrors = 3

func (a *attachment) execute(r *volume.Request) error {
	for ioErrors := 0; ; {
		a.io.RLock()
		s, err := a.session, r.CheckRange(a.Size())
		if a.ctx.Err() != nil {
			err = volume.ErrClosed
		}
		if err != nil {
			a.io.RUnlock()
			return err
		}
		err = s.gateway.do(r)
		a.io.RUnlock()
		if err == nil {
			return nil
		}
		err = fmt.Errorf("%s at offset %d: %w", r.Op, r.Off, err)
		if nbdclient.Errno(err) == nbdproto.EIO {
			ioErrors++
		}
		if ioErrors == maxIOErrors {
			return err
		}
		s.fail(err)
	}
}

// DataRanges implements move.Sparse.
func (a *attachment) DataRanges(ctx context.Context) ([]volume.Range, error) {
	i, err := a.store.image(ctx, a.image)
	if err != nil {
		return nil, err
	}
	return i.changes(ctx, "")
}

// Ready implements volume.Attachment.
func (a *attachment) Ready() <-chan struct{} { return a.ready }

// Done implements volume.Attachment.
func (a *attachment) Done() <-chan struct{} { return a.done }

// Err implements volume.Attachment.
func (a *attachment) Err() error {
	if err := context.Cause(a.ctx); !errors.Is(err, errDetached) {
		return err
	}
	return nil
}

// Detach implements volume.Attachment.
func (a *attachment) Detach(ctx context.Context) error {
	defer context.AfterFunc(ctx, func() { a.end(errors.Join(errAbandoned, ctx.Err())) })()
	// Taking every slot waits for the requests in flight, and keeps new requests out.
	taken := 0
	for taken < cap(a.slots) && a.send(a.slots) {
		taken++
	}
	a.send(a.detach)
	<-a.ctx.Done()
	for range taken {
		<-a.slots
	}
	<-a.done
	return a.Err()
}

// send sends on c, and reports whether it did so before the attachment ended.
func (a *attachment) send(c chan<- struct{}) bool {
	select {
	case c <- struct{}{}:
		return true
	case <-a.ctx.Done():
		return false
	}
}

// Abandon implements volume.Attachment.
func (a *attachment) Abandon() {
	a.end(errAbandoned)
	<-a.done
}

// Status implements volume.Attachment. Ceph blocks requests instead of failing them, so the reason for
// a stall comes from the store's status.
func (a *attachment) Status() *argonv1.PrimaryStatus {
	status := &argonv1.PrimaryStatus{
		VolumeId: a.id, Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING,
		RollbackDoneBytes: uint64(a.rollbackDone.Load()), RollbackTotalBytes: uint64(a.rollbackTotal.Load()),
	}
	switch waiting := a.waiting.Load(); {
	case a.ctx.Err() != nil:
		status.Condition = argonv1.VolumeCondition_VOLUME_CONDITION_REFUSED
	case a.store.Health(a.image.GetStore()).GetFull():
		status.Condition = argonv1.VolumeCondition_VOLUME_CONDITION_FULL
		status.Detail = record.StoreFull(a.image.GetStore())
	case waiting != nil:
		status.Condition, status.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, *waiting
	}
	return status
}
