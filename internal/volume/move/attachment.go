// Package move moves a volume to another store while the volume is in use. It wraps every attachment,
// copies the data when the volume's record asks for a move, and then switches to the target.
//
// The source holds every acknowledged write until one catalog update makes the target the volume's
// store. A failure before that update only costs the copy: the next attempt starts with a blank
// target. Creating and deleting targets belongs to package driver and to the stores.
package move

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
)

// Attacher attaches volumes so that they can move between Stores. It is safe for concurrent use.
type Attacher struct {
	Stores  volume.Attacher
	Catalog volume.Catalog
	View    volume.View
	// Note is called when a move finishes or an attempt fails.
	Note func(volumeID string, n volume.Note)
}

// Attach implements volume.Attacher.
func (s *Attacher) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	source, err := s.Stores.Attach(ctx, req)
	if err != nil {
		return nil, err
	}
	a := &attachment{
		env: s, id: req.VolumeID, machineID: req.MachineID, epoch: req.Epoch + 1,
		ready: source.Ready(), stopped: make(chan struct{}), done: make(chan struct{}),
	}
	a.current.Store(&source)
	ctx, a.stop = context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		a.watch(ctx)
		close(a.stopped)
		<-a.Unwrap().Done()
		close(a.done)
	}()
	return a, nil
}

// attachment forwards requests to the attachment of the volume's current store.
type attachment struct {
	env           *Attacher
	id, machineID string
	epoch         uint64
	current       atomic.Pointer[volume.Attachment]
	ready         <-chan struct{}
	stop          context.CancelFunc // ends any move
	stopped, done chan struct{}

	// A request holds a read lock on gate from Submit until it completes. The write lock therefore
	// drains the volume and pauses it.
	gate  sync.RWMutex
	calls sync.Pool // *call
	// dirty collects the completed changes during an attempt, and is otherwise nil.
	dirty atomic.Pointer[dirtyLog]
	moved atomic.Int64

	promises promises
}

// Unwrap returns the attachment of the volume's current store.
func (a *attachment) Unwrap() volume.Attachment { return *a.current.Load() }

// call intercepts the completion of a request. Calls are pooled, so that a request allocates nothing.
type call struct {
	owner        *attachment
	request      *volume.Request
	done, onDone func(error)
}

// Submit implements volume.Device.
func (a *attachment) Submit(r *volume.Request) {
	c, _ := a.calls.Get().(*call)
	if c == nil {
		c = &call{owner: a}
		c.onDone = c.complete
	}
	c.request, c.done, r.Done = r, r.Done, c.onDone
	a.gate.RLock()
	a.Unwrap().Submit(r)
}

func (c *call) complete(err error) {
	a, r, done := c.owner, c.request, c.done
	r.Done, c.request, c.done = done, nil, nil
	a.calls.Put(c)
	if dirty := a.dirty.Load(); dirty != nil && r.Op.Changes() && !errors.Is(err, volume.ErrRange) {
		dirty.add(volume.Range{Start: r.Off, End: r.Off + r.Len}, r.Op != volume.OpWrite && err == nil)
	}
	a.gate.RUnlock()
	done(err)
}

// Size implements volume.Device.
func (a *attachment) Size() int64 { return a.Unwrap().Size() }

// Extents implements nbd.Extents.
func (a *attachment) Extents(off, length int64, found func(n int64, hole, zero bool) (more bool)) error {
	if device, ok := a.Unwrap().(nbd.Extents); ok {
		return device.Extents(off, length, found)
	}
	return nil
}

// Ready implements volume.Attachment.
func (a *attachment) Ready() <-chan struct{} { return a.ready }

// Done implements volume.Attachment.
func (a *attachment) Done() <-chan struct{} { return a.done }

// Err implements volume.Attachment.
func (a *attachment) Err() error { return a.Unwrap().Err() }

// Status implements volume.Attachment.
func (a *attachment) Status() *argonv1.PrimaryStatus {
	status := a.Unwrap().Status()
	status.MovedBytes = uint64(a.moved.Load())
	return status
}

// Detach implements volume.Attachment. It interrupts a move.
func (a *attachment) Detach(ctx context.Context) error {
	a.stop()
	select {
	case <-a.stopped:
	case <-ctx.Done():
		a.Abandon()
		return fmt.Errorf("detach volume: %w", ctx.Err())
	}
	err := a.Unwrap().Detach(ctx)
	<-a.done
	return err
}

// Abandon implements volume.Attachment.
func (a *attachment) Abandon() {
	a.stop()
	a.Unwrap().Abandon() // A move may be waiting for the source's requests.
	<-a.stopped
	a.Unwrap().Abandon() // The move may have switched to its target meanwhile.
	<-a.done
}

// Promise implements volume.Promiser. The error matches errors.ErrUnsupported if the volume's current
// store cannot promise.
func (a *attachment) Promise(ctx context.Context, d time.Duration) error {
	if !a.promises.extend(d) {
		return errors.New("request promises: the volume is switching to another store")
	}
	promiser, ok := a.Unwrap().(volume.Promiser)
	if !ok {
		return fmt.Errorf("request promises: %w", errors.ErrUnsupported)
	}
	return promiser.Promise(ctx, d)
}

// promises tracks how long a guest may rely on the source's promises. A takeover of the target does not
// wait for them, so they must expire before the switch (invariant F1).
type promises struct {
	mu      sync.Mutex
	until   time.Time
	refused bool
}

// extend reports whether a promise may be requested, and notes its duration if so.
func (p *promises) extend(d time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if until := time.Now().Add(d); !p.refused && until.After(p.until) {
		p.until = until
	}
	return !p.refused
}

// refuse stops or resumes promises. It returns the time until all earlier ones have expired.
func (p *promises) refuse(refused bool) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refused = refused
	return time.Until(p.until)
}
