// Package standby provides a device that can be exported to clients before its volume is attached.
// It queues requests until the attached volume's device is available.
//
// The agent decides when to attach, package mirror provides the attached volume's device, and
// package nbd exports the standby device.
package standby

import (
	"sync"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
)

// Device queues its requests until Activate is called. It is safe for concurrent use.
type Device struct {
	size int64
	wg   sync.WaitGroup

	mu      sync.Mutex
	to      volume.Device
	waiting []*volume.Request
	closed  bool
}

// New returns a Device for a volume of the given size in bytes.
func New(size int64) *Device { return &Device{size: size} }

// Size implements volume.Device.
func (d *Device) Size() int64 {
	if to := d.target(); to != nil {
		return to.Size()
	}
	return d.size
}

func (d *Device) target() volume.Device {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.to
}

// Submit implements volume.Device.
func (d *Device) Submit(r *volume.Request) {
	d.mu.Lock()
	to, closed := d.to, d.closed
	if to == nil && !closed {
		r.Inline = false // another goroutine will submit it
		d.waiting = append(d.waiting, r)
	}
	d.mu.Unlock()
	switch {
	case to != nil:
		to.Submit(r)
	case closed:
		// Done must not run on the caller's stack.
		d.wg.Go(func() { r.Done(volume.ErrClosed) })
	}
}

// Extents forwards the call to the attached volume's device, once Activate has provided that
// device.
func (d *Device) Extents(off, n int64, found func(n int64, hole, zero bool) (more bool)) error {
	if to, ok := d.target().(nbd.Extents); ok {
		return to.Extents(off, n, found)
	}
	return nil
}

// Activate forwards all requests to a device, starting with the queued ones. It has no effect if it
// has been called before or if the Device is closed.
func (d *Device) Activate(to volume.Device) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed || d.to != nil {
		return
	}
	d.to = to
	waiting := d.waiting
	d.waiting = nil
	// Submit the queued requests from a goroutine, because Submit may block. It blocks if the
	// volume's device is not serving yet and cannot queue this many requests.
	d.wg.Go(func() {
		for _, r := range waiting {
			to.Submit(r)
		}
	})
}

// Close fails the queued requests and waits until the forwarded ones have been submitted.
func (d *Device) Close() {
	d.mu.Lock()
	waiting := d.waiting
	d.waiting, d.closed = nil, true
	d.mu.Unlock()
	for _, r := range waiting {
		r.Done(volume.ErrClosed)
	}
	d.wg.Wait()
}
