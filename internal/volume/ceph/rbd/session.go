package rbd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// retryPauses is the backoff for operations that wait for Ceph or for the catalog.
var retryPauses = backoff.Exponential{Initial: 100 * time.Millisecond, Max: 2 * time.Second}

// session is an attachment's use of one gateway.
type session struct {
	image   image
	gateway *gateway
	address string // the gateway's Ceph address
	failed  chan error
	closed  chan struct{}
}

// fail reports a failed request, and waits until the session is over.
func (s *session) fail(err error) {
	select {
	case s.failed <- err:
		<-s.closed
	case <-s.closed:
	}
}

// run opens one session after another until the attachment ends.
func (a *attachment) run() {
	a.background.Go(a.watchEpoch)
	for failures := 0; a.ctx.Err() == nil; {
		switch err := a.runSession(); {
		case errors.Is(err, errDetached):
			a.release()
		case err == nil || a.ctx.Err() != nil:
			failures = 0
		default:
			failures++
			a.awaitRetry(err, failures)
		}
	}
	a.resume() // The waiting requests now fail.
	for range cap(a.slots) {
		a.slots <- struct{}{}
	}
	a.background.Wait()
	a.markReady()
	close(a.done)
}

func (a *attachment) awaitRetry(err error, failures int) {
	reason := fmt.Sprintf("for store %s: %v", a.image.GetStore(), err)
	if old := a.waiting.Swap(&reason); old == nil || *old != reason {
		a.log.Warn("RBD image is unavailable; retrying", "err", err)
	}
	select {
	case <-time.After(retryPauses.After(failures)):
	case <-a.detach:
		a.release()
	case <-a.ctx.Done():
	}
}

// watchEpoch ends the attachment when the volume has a newer primary. It needs its own goroutine,
// because a session can block on Ceph indefinitely.
func (a *attachment) watchEpoch() {
	for {
		changed := a.store.View.VolumeChanged(a.id)
		if a.store.View.Volume(a.id).GetEpoch() > a.epoch {
			a.end(volume.ErrDeposed)
		}
		select {
		case <-changed:
		case <-a.ctx.Done():
			return
		}
	}
}

// pause waits for the requests that the gateway is executing, and holds back the others.
func (a *attachment) pause() {
	if !a.paused {
		a.io.Lock()
		a.paused = true
	}
}

func (a *attachment) resume() {
	if a.paused {
		a.paused = false
		a.io.Unlock()
	}
}

// runSession opens the image and serves requests. It returns nil if the image must be opened again
// for its new size. Requests are paused before and after the call.
func (a *attachment) runSession() error {
	s, err := a.open()
	if err != nil {
		return err
	}
	a.session = s
	err = a.serve(s)
	a.pause()
	if s.gateway.close() == nil {
		a.exited = s.address
	}
	close(s.closed)
	if err != nil && !errors.Is(err, errDetached) {
		// The gateway may have been fenced. An empty update ends the attachment if it has a successor.
		err = cmp.Or(a.update(func(*catalogv1.Volume, *argonv1.RbdImage) {}), err)
	}
	return err
}

// open fences the image's previous client, and then starts and records a gateway.
func (a *attachment) open() (*session, error) {
	i, err := a.store.image(a.ctx, a.image)
	if err != nil {
		return nil, err
	}
	if previous := findImage(a.record, i.name).GetClient(); previous != "" && previous != a.exited {
		if err := i.fence(a.ctx, previous); err != nil { // R2
			return nil, fmt.Errorf("fence the previous primary: %w", err)
		}
		if previous != a.fenced && previous != driver.UnknownClient {
			a.fenced = previous
			a.background.Go(func() { a.renewFence(i, previous) })
		}
	}
	s, err := a.startSession(i)
	if err != nil {
		return nil, err
	}
	size := uint64(s.gateway.conns[0].Size)
	err = a.update(func(v *catalogv1.Volume, i *argonv1.RbdImage) {
		i.Client = s.address // R1
		v.SizeBytes = max(v.GetSizeBytes(), min(v.GetDesiredSizeBytes(), size))
		if !record.Growing(v) {
			v.DesiredSizeBytes = 0
		}
		a.size.Store(int64(v.GetSizeBytes())) // Clients may ask for the new size as soon as it is committed.
	})
	if err != nil {
		return nil, errors.Join(err, s.gateway.close())
	}
	return s, nil
}

// renewFence repeats a blocklist entry after a while. Another client, such as a running flatten, may
// have broken the old primary's lock during the takeover, and so shortened the entry to an hour.
func (a *attachment) renewFence(i image, address string) {
	for backoff.Sleep(a.ctx, commandTimeout) == nil {
		if i.blocklist(a.ctx, address) == nil {
			return
		}
	}
}

// startSession starts a gateway and finds its Ceph address. QEMU does not report the address, so it
// is taken from the image's one new watcher.
func (a *attachment) startSession(i image) (*session, error) {
	before, err := i.watchers(a.ctx)
	if err != nil {
		return nil, err
	}
	g, err := openGateway(a.ctx, a.store.Dir, i)
	if err != nil {
		return nil, err
	}
	added, err := i.watchers(a.ctx)
	added = slices.DeleteFunc(added, func(address string) bool { return slices.Contains(before, address) })
	if err == nil && len(added) != 1 {
		err = fmt.Errorf("identify the client of RBD image %s: found %d new watchers (want 1)", i, len(added))
	}
	if err != nil {
		return nil, errors.Join(err, g.close())
	}
	return &session{image: i, gateway: g, address: added[0], failed: make(chan error), closed: make(chan struct{})}, nil
}

// serve admits requests, and carries out what the volume's record asks for.
func (a *attachment) serve(s *session) error {
	for {
		changed := a.store.View.VolumeChanged(a.id)
		if v := a.store.View.Volume(a.id); v.GetEpoch() == a.epoch && v.GetMeta().GetRevision() > a.record.GetMeta().GetRevision() {
			a.record = v
		}
		if err := a.rollBack(s); err != nil {
			return err
		}
		a.waiting.Store(nil)
		a.resume()
		a.markReady()
		err := a.takeSnapshots(s)
		if record.Growing(a.record) {
			if err = s.image.grow(a.ctx, a.record.GetDesiredSizeBytes()); err == nil {
				return nil
			}
		}
		var retry <-chan time.Time
		if err != nil && a.ctx.Err() == nil {
			a.log.Warn("failed to snapshot or resize RBD image; retrying", "err", err)
			retry = time.After(retryPauses.Max)
			changed = nil // The failed attempt has changed the record itself.
		}
		select {
		case <-changed:
		case <-retry:
		case err := <-s.failed:
			return err
		case <-s.gateway.exited:
			return s.gateway.failure()
		case <-a.detach:
			return errDetached
		}
	}
}

// release records a clean detach and ends the attachment. A gateway that had to be killed stays in
// the record, so that the next primary fences it.
func (a *attachment) release() {
	a.end(cmp.Or(a.update(func(v *catalogv1.Volume, i *argonv1.RbdImage) {
		if i.GetClient() == a.exited {
			i.Client = ""
		}
		v.Attachment, v.Clean = nil, true
	}), errDetached))
}

// update changes the volume's record in this attachment's epoch. It retries until it succeeds or the
// attachment has ended, so change may be applied more than once.
func (a *attachment) update(change func(*catalogv1.Volume, *argonv1.RbdImage)) error {
	v, err := volume.UpdateInEpoch(a.ctx, a.store.Catalog, a.id, a.epoch, func(v *catalogv1.Volume) error {
		i := findImage(v, a.image.GetName())
		if !record.RBDReady(i) {
			return fmt.Errorf("RBD image %s is no longer in use: %w", a.image.GetName(), volume.ErrDeposed)
		}
		change(v, i)
		return nil
	})
	if err == nil {
		a.record = v
	}
	if errors.Is(err, volume.ErrDeposed) {
		a.end(err)
	}
	return err
}
