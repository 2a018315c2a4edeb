// Package volumetest provides an in-memory volume.Device with fault injection, for testing code
// that uses a Device. It must not be used outside tests.
package volumetest

import (
	"bytes"
	"math/rand/v2"
	"sync"

	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/volume"
)

// MemDevice is an in-memory volume.Device. It completes requests in random order on its own
// goroutine, and loses unflushed writes on PowerCut. It is safe for concurrent use.
type MemDevice struct {
	wg sync.WaitGroup

	mu      sync.Mutex
	wake    sync.Cond
	rng     *rand.Rand
	data    []byte
	durable []byte         // the contents that survive a power cut
	dirty   []volume.Range // ranges where data and durable may differ
	waiting []*volume.Request
	stalled bool
	closed  bool
	hook    func(*volume.Request) error
}

// extentSize is the granularity at which Extents detects zeros, in bytes.
const extentSize = 4096

// New returns a zero-filled device. size is in bytes and must be a multiple of volume.SectorSize.
// seed determines the completion order. The caller must close the device.
func New(size int64, seed uint64) *MemDevice {
	d := &MemDevice{
		rng:     rand.New(rand.NewPCG(seed, 0)),
		data:    make([]byte, size),
		durable: make([]byte, size),
	}
	d.wake.L = &d.mu
	d.wg.Go(d.run)
	return d
}

// Size implements volume.Device.
func (d *MemDevice) Size() int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return int64(len(d.data))
}

// Submit implements volume.Device.
func (d *MemDevice) Submit(r *volume.Request) {
	d.mu.Lock()
	closed := d.closed
	if !closed {
		d.waiting = append(d.waiting, r)
		d.wake.Broadcast()
	}
	d.mu.Unlock()
	if closed {
		r.Done(volume.ErrClosed)
	}
}

// Extents implements nbd.Extents. It reports blocks of zeros as holes.
func (d *MemDevice) Extents(off, length int64, found func(n int64, hole, zero bool) bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	end := min(off+length, int64(len(d.data)))
	for off < end {
		hole, n := d.extent(off, end)
		if !found(n, hole, hole) {
			return nil
		}
		off += n
	}
	return nil
}

func (d *MemDevice) extent(off, end int64) (hole bool, n int64) {
	at := off
	for at < end {
		next := min(at-at%extentSize+extentSize, end)
		zero := filetree.IsZero(d.data[at:next])
		if at > off && zero != hole {
			break
		}
		hole, at = zero, next
	}
	return hole, at - off
}

// Stall holds all requests until Resume is called.
func (d *MemDevice) Stall() { d.setStalled(true) }

// Resume resumes request processing after Stall.
func (d *MemDevice) Resume() { d.setStalled(false) }

func (d *MemDevice) setStalled(stalled bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalled = stalled
	d.wake.Broadcast()
}

// AwaitWaiting blocks until at least n requests have been submitted but not started. Use it with
// Stall to wait for requests to arrive.
func (d *MemDevice) AwaitWaiting(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for len(d.waiting) < n {
		d.wake.Wait()
	}
}

// SetHook installs a function that is called for each request as it executes. If the function
// returns an error, the request fails with that error and has no effect. The function must not call
// the device. A nil function removes the hook.
func (d *MemDevice) SetHook(judge func(*volume.Request) error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hook = judge
}

// Grow extends the device to size bytes.
func (d *MemDevice) Grow(size int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.data = append(d.data, make([]byte, size-int64(len(d.data)))...)
	d.durable = append(d.durable, make([]byte, size-int64(len(d.durable)))...)
}

// Bytes returns a copy of the device's contents.
func (d *MemDevice) Bytes() []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return bytes.Clone(d.data)
}

// PowerCut discards all writes that were not made durable by a flush or FUA.
func (d *MemDevice) PowerCut() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, s := range d.dirty {
		copy(d.data[s.Start:s.End], d.durable[s.Start:])
	}
	d.dirty = nil
}

// Close fails all pending and future requests with volume.ErrClosed. It returns after the last Done
// callback in progress has returned.
func (d *MemDevice) Close() error {
	d.mu.Lock()
	d.closed = true
	d.wake.Broadcast()
	d.mu.Unlock()
	d.wg.Wait()
	return nil
}

func (d *MemDevice) run() {
	for {
		r, err := d.next()
		if r == nil {
			return
		}
		r.Done(err)
	}
}

// next executes a randomly chosen pending request. After Close it fails each pending request, and
// then returns nil.
func (d *MemDevice) next() (*volume.Request, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for !d.closed && (d.stalled || len(d.waiting) == 0) {
		d.wake.Wait()
	}
	n := len(d.waiting)
	if n == 0 {
		return nil, nil
	}
	i := d.rng.IntN(n)
	r := d.waiting[i]
	d.waiting[i] = d.waiting[n-1]
	d.waiting = d.waiting[:n-1]
	if d.closed {
		return r, volume.ErrClosed
	}
	return r, d.do(r)
}

func (d *MemDevice) do(r *volume.Request) error {
	if err := r.CheckRange(int64(len(d.data))); err != nil {
		return err
	}
	if d.hook != nil {
		if err := d.hook(r); err != nil {
			return err
		}
	}
	place := d.data[r.Off : r.Off+r.Len]
	switch r.Op {
	case volume.OpRead:
		copy(r.Data, place)
	case volume.OpWrite:
		copy(place, r.Data)
	case volume.OpZero, volume.OpTrim:
		clear(place)
	case volume.OpFlush:
		for _, s := range d.dirty {
			copy(d.durable[s.Start:s.End], d.data[s.Start:])
		}
		d.dirty = nil
	}
	if r.Op.Changes() && r.FUA {
		copy(d.durable[r.Off:], place)
	} else if r.Op.Changes() {
		d.dirty = append(d.dirty, volume.Range{Start: r.Off, End: r.Off + r.Len})
	}
	return nil
}
