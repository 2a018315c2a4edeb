package sim

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// The volume is small so that operations collide: resyncs span several chunks, and requests often
// overlap.
const (
	sectors    = 48
	volumeSize = sectors * volume.SectorSize
	grain      = 4 * volume.SectorSize
	depth      = 4
)

// rollEvery is the interval between new generations. It is short so that every simulation run
// starts new generations, some of them during faults.
const rollEvery = 400 * time.Millisecond

// primary is an attachment together with its client. It is the counterpart of mirror.Attachment in
// simulated time.
type primary struct {
	w      *world
	number int
	epoch  uint64 // 0 until the volume is acquired
	size   int64  // volume size
	server *server
	run    int // the server's run counter when this primary started
	core   *mirror.Core
	conns  map[uint32]*conn
	dials  map[uint32]bool
	paused bool
	parked []func()
	next   uint64 // last session number
	seen   int64
	served bool
	// servedAt is when the primary started serving, and promisedUntil is when its promises expire.
	servedAt, promisedUntil time.Duration
	over                    bool // crashed, or the core ended
	bytes                   map[*volume.Request]*request
}

// request is a client operation.
type request struct {
	id   opID
	req  *volume.Request
	read bool
}

// attach acquires the volume and starts a primary on the server.
func (w *world) attach(s *server) {
	h := &primary{
		w: w, number: len(w.primaries) + 1, server: s, run: s.run, conns: map[uint32]*conn{}, dials: map[uint32]bool{},
		bytes: map[*volume.Request]*request{},
	}
	w.primaries = append(w.primaries, h)
	w.current = h
	w.stats.Attachments++
	var clean bool
	w.catalog.update(h.alive, func(v *catalogv1.Volume) (err error) {
		clean, err = mirror.Take(v, volume.Primary{ServerID: s.name}, time.Unix(0, int64(w.now)))
		return err
	}, func(v *catalogv1.Volume, err error) {
		if err != nil {
			h.over = true
			return
		}
		h.start(v, clean)
	})
}

func (h *primary) start(v *catalogv1.Volume, clean bool) {
	cfg := mirror.DefaultConfig()
	h.size = int64(v.GetSizeBytes())
	cfg.Epoch, cfg.Size, cfg.Clean, cfg.Break = v.GetEpoch(), h.size, clean, h.w.opts.Break
	cfg.Generation, cfg.EqualBefore = v.GetGeneration(), v.GetEqualBefore()
	cfg.Chunks, cfg.Grain, cfg.RollEvery, cfg.ScrubRate = 2, grain, rollEvery, 8*volumeSize
	cfg.StallAfter, cfg.FlushStreak = 3*time.Second, 1
	if h.w.eagerShedding {
		cfg.LateThreshold, cfg.SlowAfter, cfg.SlowBackoff = 2*time.Millisecond, 20*time.Millisecond, 20*time.Millisecond
	}
	cfg.ServerID = h.server.name
	h.seen, h.epoch = v.GetMeta().GetRevision(), v.GetEpoch()
	h.w.trace("primary %d on %s attaches in epoch %d (previously clean: %v)", h.number, h.server.name, v.GetEpoch(), clean)
	h.core = mirror.NewCore(cfg, v)
	h.applyEffects(h.core.Start(h.w.now))
	h.tick()
	if h.w.opts.Promises {
		h.keepPromising()
	}
	for range depth {
		h.think()
	}
}

func (h *primary) alive() bool { return !h.over && h.server.run == h.run && h.server.up }

// do runs one step of the core, or defers it while the process is paused.
func (h *primary) do(step func(time.Duration) []mirror.Effect) {
	if !h.alive() || h.core == nil {
		return
	}
	if h.paused {
		h.parked = append(h.parked, func() { h.do(step) })
		return
	}
	h.applyEffects(step(h.w.now))
}

func (h *primary) tick() {
	if h.alive() {
		if !h.core.Idle() || h.w.now%rollEvery < 100*time.Millisecond { // tick as rarely as a real attachment
			h.do(h.core.Tick)
		}
		h.w.after(100*time.Millisecond, h.tick)
	}
}

func (h *primary) observe(v *catalogv1.Volume) {
	if h.core == nil {
		return
	}
	h.do(func(now time.Duration) []mirror.Effect {
		if v.GetMeta().GetRevision() <= h.seen {
			return nil
		}
		h.seen = v.GetMeta().GetRevision()
		return h.core.RecordChanged(now, v)
	})
}

// applyEffects executes the core's effects. It copies the slice because executing an effect may
// reenter the core.
func (h *primary) applyEffects(effects []mirror.Effect) {
	for _, e := range append([]mirror.Effect(nil), effects...) {
		switch {
		case e.Send:
			h.send(e)
		case e.Complete != nil:
			h.onComplete(h.bytes[e.Complete], e.Err)
		case e.Propose != nil:
			h.propose()
		case e.Dial:
			h.dials[e.Peer] = true
			h.dial(e.Peer)
		case e.Drop:
			h.dials[e.Peer] = false
			if c := h.conns[e.Peer]; c != nil {
				c.close(e.Clean)
			}
		case e.Hangup:
			if c := h.conns[e.Peer]; c != nil && c.session == e.Session {
				c.close(false)
			}
		case e.Grown != 0:
			h.size = e.Grown
		case e.Note != nil:
			h.w.trace("primary %d: %s", h.number, e.Note.Message)
			if strings.HasSuffix(e.Note.Message, mirror.Slow) {
				h.w.stats.Shed++
			}
		}
	}
	if h.core.Serving() && !h.served {
		h.served, h.servedAt = true, h.w.now
		h.w.checkPromises()
		h.w.onServing(h)
	}
	if h.core.Ended() && !h.over {
		h.over = true
		h.w.trace("primary %d ends: %v", h.number, h.core.Err())
		h.w.ended(h)
	}
}

func (h *primary) propose() {
	h.w.catalog.update(h.alive, func(v *catalogv1.Volume) error {
		return mirror.Apply(v, h.core.SendProposal(), time.Unix(0, int64(h.w.now)))
	}, func(v *catalogv1.Volume, err error) {
		h.do(func(now time.Duration) []mirror.Effect {
			if err != nil {
				return h.core.Deposed(now, err)
			}
			h.seen = max(h.seen, v.GetMeta().GetRevision())
			return h.core.Committed(now, v)
		})
	})
}

// think submits the client's next operation after a random think time.
func (h *primary) think() {
	h.w.after(h.w.between(0, h.w.think), func() {
		if !h.alive() || h.core.Ended() {
			return
		}
		if h.paused {
			h.parked = append(h.parked, h.think)
			return
		}
		h.submit()
	})
}

func (h *primary) submit() {
	w := h.w
	n := 1 + w.rng.IntN(6)
	first := w.rng.IntN(int(h.size/volume.SectorSize) - n + 1)
	r := &volume.Request{Off: int64(first) * volume.SectorSize, Len: int64(n) * volume.SectorSize, FUA: w.chance(0.1)}
	q := &request{req: r}
	switch p := w.rng.Float64(); {
	case p < 0.45:
		w.values++
		r.Op, r.Data = volume.OpWrite, fill(w.values, n)
		q.id = w.checker.Write(h.number, first, n, w.values, r.FUA)
	case p < 0.5:
		r.Op = volume.OpZero
		q.id = w.checker.Write(h.number, first, n, 0, r.FUA)
	case p < 0.55:
		r.Op = volume.OpTrim
		q.id = w.checker.Write(h.number, first, n, 0, r.FUA)
	case p < 0.9:
		r.Op, r.FUA, q.read = volume.OpRead, false, true
		r.Data = make([]byte, r.Len)
		q.id = w.checker.Read(h.number, first, n)
	default:
		r.Op, r.FUA, r.Off, r.Len = volume.OpFlush, false, 0, 0
		q.id = w.checker.Flush(h.number)
	}
	h.bytes[r] = q
	w.trace("primary %d: operation %d: %s sectors %d to %d, write %d", h.number, q.id, r.Op, first, first+n-1, w.values)
	h.do(func(now time.Duration) []mirror.Effect { return h.core.Submit(now, r) })
}

// onComplete handles the completion of a request on the client side.
func (h *primary) onComplete(q *request, err error) {
	delete(h.bytes, q.req)
	if errors.Is(err, volume.ErrDamaged) {
		h.w.stats.Unreadable++
	}
	if err != nil {
		if !errors.Is(err, volume.ErrClosed) {
			h.think()
		}
		return
	}
	h.w.stats.Operations++
	h.w.trace("primary %d: operation %d completed", h.number, q.id)
	var got []value
	if q.read {
		for off := 0; off < len(q.req.Data); off += volume.SectorSize {
			v, err := valueOf(q.req.Data[off : off+volume.SectorSize])
			if err != nil {
				h.w.fail("primary %d: read at offset %d: %w", h.number, q.req.Off+int64(off), err)
				return
			}
			got = append(got, v)
		}
	}
	// Do not check reads by a deposed primary, which may return stale data. The volume protocol
	// does not prevent such reads. In production, the server's lease does, because it stops the old
	// primary from running alongside the new one.
	if !q.read || !h.w.deposed(h) {
		h.w.checker.Answered(q.id, got)
	}
	h.reuse(q.req)
	if q.req.Op == volume.OpFlush {
		h.w.flushed()
	}
	h.think()
}

// fill returns the contents of n sectors for a write.
func fill(v value, n int) []byte {
	b := make([]byte, n*volume.SectorSize)
	for i := 0; i < len(b); i += 4 {
		binary.LittleEndian.PutUint32(b[i:], uint32(v))
	}
	return b
}

// valueOf returns the write that produced a sector's contents.
func valueOf(b []byte) (value, error) {
	v := binary.LittleEndian.Uint32(b)
	for i := 4; i < len(b); i += 4 {
		if x := binary.LittleEndian.Uint32(b[i:]); x != v {
			return 0, fmt.Errorf("torn sector: contains parts of writes %d and %d", v, x)
		}
	}
	return value(v), nil
}
