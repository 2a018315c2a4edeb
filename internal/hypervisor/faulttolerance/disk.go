package faulttolerance

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
	"github.com/argon-cluster/argon/internal/volume"
)

// maxTrims limits the trims that wait for a checkpoint. Further ones are dropped, which only wastes space.
const maxTrims = 1024

// disk intercepts a guest's requests, and logs the data that they replace.
//
// A trim can cover gigabytes, and a guest cannot rely on its effect. It is therefore not logged, but postponed until the standby
// has a checkpoint that follows it.
type disk struct {
	volume.Device
	session *Session
	index   uint8

	// running is true during runTrims.
	running atomic.Bool
	// trimming is held while a postponed trim executes, so that no later write overtakes it.
	trimming sync.Mutex
	mu       sync.Mutex
	trims    []trim
}

// trim is a postponed trim. It is marked by a checkpoint, and committed when the standby acknowledges that checkpoint.
type trim struct {
	off, len          int64
	marked, committed bool
}

// Submit implements volume.Device. The caller limits the number of requests, and waits for their completion.
func (d *disk) Submit(r *volume.Request) {
	if r.Op == volume.OpRead {
		d.Device.Submit(r)
		return
	}
	go func() { r.Done(d.execute(r)) }()
}

func (d *disk) execute(r *volume.Request) error {
	if r.Op == volume.OpTrim {
		d.postpone(r)
		return nil
	}
	if r.Op.Changes() {
		d.cancelTrims(r)
		d.logUndo(r)
		if d.session.stream.hold((*commit.Primary[permit]).Write).await(d.session.closed) != nil {
			return volume.ErrClosed
		}
	}
	own := &volume.Request{Op: r.Op, Off: r.Off, Len: r.Len, Data: r.Data, FUA: r.FUA}
	err := do(d.Device, own)
	if r.Retained = own.Retained; r.Op == volume.OpFlush || r.FUA {
		d.session.log(commit.Message{Kind: commit.Barrier})
	}
	return err
}

// logUndo sends the data that a request replaces. If that is unreadable, the guest must continue without a standby.
func (d *disk) logUndo(r *volume.Request) {
	for off := r.Off; off < r.Off+r.Len; off += commit.MaxLen {
		select {
		case d.session.undoReads <- struct{}{}:
		case <-d.session.Failed():
			return
		}
		if err := d.logPart(off, min(r.Off+r.Len-off, commit.MaxLen)); err != nil {
			d.session.stream.fail(fmt.Errorf("read the data that a write replaces: %w", err))
		}
		if <-d.session.undoReads; d.session.Err() != nil {
			return
		}
	}
}

func (d *disk) logPart(off, size int64) error {
	read := &volume.Request{Op: volume.OpRead, Off: off, Len: size, Data: make([]byte, size)}
	if err := do(d.Device, read); err != nil {
		return err
	}
	for m := range split(commit.Message{Kind: commit.Undo, Disk: d.index, Off: off}, read.Data, nil) {
		d.session.log(m)
	}
	return nil
}

func (d *disk) postpone(r *volume.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.trims) < maxTrims {
		d.trims = append(d.trims, trim{off: r.Off, len: r.Len})
	}
}

// cancelTrims drops the postponed trims that overlap a write.
func (d *disk) cancelTrims(r *volume.Request) {
	d.trimming.Lock()
	defer d.trimming.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.trims = slices.DeleteFunc(d.trims, func(t trim) bool { return t.off < r.Off+r.Len && r.Off < t.off+t.len })
}

func (d *disk) markTrims()   { d.eachTrim(func(t *trim) { t.marked = true }) }
func (d *disk) commitTrims() { d.eachTrim(func(t *trim) { t.committed = t.marked }) }

func (d *disk) eachTrim(change func(*trim)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := range d.trims {
		change(&d.trims[i])
	}
}

// runTrims executes the committed trims, unless the call for an earlier checkpoint is still doing so.
func (d *disk) runTrims() {
	if d.running.Swap(true) {
		return
	}
	defer d.running.Store(false)
	for d.session.Err() == nil && d.runTrim() {
	}
}

func (d *disk) runTrim() (found bool) {
	d.trimming.Lock()
	defer d.trimming.Unlock()
	d.mu.Lock()
	if len(d.trims) == 0 || !d.trims[0].committed {
		d.mu.Unlock()
		return false
	}
	t := d.trims[0]
	d.trims = d.trims[1:]
	d.mu.Unlock()
	_ = do(d.Device, &volume.Request{Op: volume.OpTrim, Off: t.off, Len: t.len}) // A failure only wastes space.
	return true
}

// do executes a request. It returns at the latest when the device is closed.
func do(d volume.Device, r *volume.Request) error {
	done := make(chan error, 1)
	r.Done = func(err error) { done <- err }
	d.Submit(r)
	return <-done
}
