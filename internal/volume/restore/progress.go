package restore

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/volume"
)

// progress is the state of a restore in one epoch. It does no I/O, and is safe for concurrent use.
type progress struct {
	layout

	mu      sync.Mutex
	windows map[int64]*windowMap
	// copied lists the segments whose data is on the volume, and doneBytes is the size of that data.
	copied    bitmap
	doneBytes uint64
	// filled lists the copied segments that are durable and recorded in the catalog.
	filled    bitmap
	committed chan struct{} // closed by the next commit
	lost      []volume.Range

	transient, damage failure
}

// windowMap lists the chunks of a window that hold data, and the chunks that have been copied.
type windowMap struct{ data, copied bitmap }

// failure is the error of an operation that has not succeeded since.
type failure struct {
	operation string
	err       error
}

func newProgress(v *catalogv1.Volume) *progress {
	r := v.GetRestore()
	p := &progress{
		layout: layoutOf(r), windows: map[int64]*windowMap{}, committed: make(chan struct{}),
		copied: slices.Clone(r.GetFilled()), filled: r.GetFilled(), doneBytes: r.GetDoneBytes(),
	}
	for _, lost := range v.GetLostRanges() {
		p.lost = addLost(p.lost, volume.Range{Start: int64(lost.GetStart()), End: int64(lost.GetEnd())})
	}
	return p
}

// isFilled reports whether a client may write to a range.
func (p *progress) isFilled(r volume.Range) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.covers(p.filled, r)
}

// isMapped reports whether the missing chunks of a window are known.
func (p *progress) isMapped(window volume.Range) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.windows[window.Start/windowSize] != nil || p.covers(p.copied, window)
}

// setMap stores the result of Source.Map. Segments without data count as copied.
func (p *progress) setMap(window volume.Range, data bitmap) error {
	if int64(len(data))*8*chunkSize < window.Len() {
		return fmt.Errorf("bitmap of %d bytes is too short", len(data))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.windows[window.Start/windowSize] = &windowMap{data: data}
	for segment := range p.units(window, p.segmentSize) {
		p.completeSegment(segment)
	}
	return nil
}

func (p *progress) locate(chunk volume.Range) (w *windowMap, bit int64) {
	return p.windows[chunk.Start/windowSize], chunk.Start % windowSize / chunkSize
}

// missing returns the chunks of a mapped range that have yet to be copied.
func (p *progress) missing(r volume.Range) (chunks []volume.Range) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for chunk := range p.units(r, chunkSize) {
		if w, bit := p.locate(chunk); !p.covers(p.copied, chunk) && w.data.has(bit) && !w.copied.has(bit) {
			chunks = append(chunks, chunk)
		}
	}
	return chunks
}

// setCopied notes that a chunk is on the volume. If lost is true, zeros were written instead.
func (p *progress) setCopied(chunk volume.Range, lost bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if lost {
		p.lost = addLost(p.lost, chunk)
	}
	w, bit := p.locate(chunk)
	w.copied.set(bit)
	p.completeSegment(p.widen(chunk))
}

// completeSegment marks a segment as copied if none of its chunks is missing. The caller holds p.mu.
func (p *progress) completeSegment(segment volume.Range) {
	var size int64
	for chunk := range p.units(segment, chunkSize) {
		if w, bit := p.locate(chunk); w.copied.has(bit) {
			size += chunk.Len()
		} else if w.data.has(bit) {
			return
		}
	}
	p.copied.set(segment.Start / p.segmentSize)
	p.doneBytes += uint64(size)
}

// report notes the outcome of an operation. A failure is kept until the same operation succeeds.
func (p *progress) report(operation string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	kept := &p.transient
	if errors.Is(err, volume.ErrDamaged) {
		kept = &p.damage
	}
	for _, f := range []*failure{&p.transient, &p.damage} {
		if f.operation == operation {
			*f = failure{}
		}
	}
	if err != nil && kept.err == nil {
		*kept = failure{operation, fmt.Errorf("%s: %w", operation, err)}
	}
}

// problem returns a failure that keeps the restore from finishing, or nil.
func (p *progress) problem() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.damage.err, p.transient.err)
}

// update returns the progress that may be recorded after a flush.
func (p *progress) update() (u update) {
	if err := p.problem(); err != nil {
		u.problem, u.damaged = describe(err), errors.Is(err, volume.ErrDamaged)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	u.filled, u.doneBytes, u.lost = slices.Clone(p.copied), p.doneBytes, slices.Clone(p.lost)
	u.complete = p.covers(p.copied, volume.Range{End: p.size})
	return u
}

// nextCommit returns a channel that the next call to setFilled closes.
func (p *progress) nextCommit() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.committed
}

func (p *progress) setFilled(filled bitmap) {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.committed)
	p.filled, p.committed = filled, make(chan struct{})
}
