package sim

import (
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file injects faults and manages the volume between them, as a cluster's controller and
// agents would.

// fault injects one fault and schedules the next.
func (w *world) fault() {
	if w.quiet {
		return
	}
	w.stats.Faults++
	s := w.servers[w.rng.IntN(len(w.servers))]
	switch p := w.rng.Float64(); {
	case p < 0.4 && s.killDisk():
	case p < 0.15:
		s.crash(false)
	case p < 0.27:
		s.crash(true)
	case p < 0.31:
		w.trace("all servers lose power")
		for _, s := range w.servers {
			s.crash(true)
		}
	case p < 0.46:
		w.cutLink(s)
	case p < 0.52:
		w.trace("catalog unavailable")
		w.catalog.unavailable = true
		w.after(w.between(100*time.Millisecond, 4*time.Second), func() { w.catalog.unavailable = false })
	case p < 0.62:
		w.pause()
	case p < 0.72:
		w.trace("volume moves to %s", s.name)
		w.move(s)
	case p < 0.8:
		w.detach()
	case p < 0.87:
		s.fillDisk()
	case p < 0.93:
		s.hangDisk()
	default:
		s.breakDisk()
	}
	w.after(w.between(50*time.Millisecond, 2500*time.Millisecond), w.fault)
}

// flushed is called when a flush is acknowledged. It occasionally cuts power to all servers at that
// moment, to expose data that only appeared to be durable.
func (w *world) flushed() {
	if w.quiet || w.stats.Faults == 0 || !w.chance(0.005) {
		return
	}
	w.stats.Faults++
	w.after(w.between(0, time.Millisecond), func() {
		w.trace("all servers lose power after a flush")
		for _, s := range w.servers {
			s.crash(true)
		}
	})
}

// cutLink partitions one server from another for a while, in one or both directions.
func (w *world) cutLink(a *server) {
	b := w.servers[w.rng.IntN(len(w.servers))]
	both := w.chance(0.6)
	w.trace("cut link from %s to %s, both directions: %v", a.name, b.name, both)
	links := [][2]int{w.link(a.number, b.number)}
	if both {
		links = append(links, w.link(b.number, a.number))
	}
	for _, l := range links {
		w.cut[l] = true
	}
	w.after(w.between(50*time.Millisecond, 6*time.Second), func() {
		for _, l := range links {
			delete(w.cut, l)
		}
	})
}

// pause suspends the primary's process and later resumes it, possibly after another primary has
// taken over.
func (w *world) pause() {
	h := w.current
	if h == nil || !h.alive() {
		return
	}
	w.trace("primary %d is paused", h.number)
	h.paused = true
	w.after(w.between(50*time.Millisecond, 8*time.Second), func() {
		w.trace("primary %d resumes", h.number)
		h.paused = false
		parked := h.parked
		h.parked = nil
		for _, do := range parked {
			do()
		}
	})
	if w.chance(0.5) {
		w.after(w.between(100*time.Millisecond, 4*time.Second), func() {
			if !w.quiet {
				w.move(w.servers[w.rng.IntN(len(w.servers))])
			}
		})
	}
}

// move attaches the volume on another server, even if it is already attached.
func (w *world) move(to *server) {
	if to.up {
		w.attach(to)
	}
}

// detach ends the attachment cleanly, if possible.
func (w *world) detach() {
	h := w.current
	if h == nil || !h.alive() || h.core == nil {
		return
	}
	w.trace("primary %d detaches", h.number)
	h.do(h.core.Detach)
}

// keepAttached attaches the volume again whenever no running primary serves it.
func (w *world) keepAttached() {
	w.after(w.between(100*time.Millisecond, time.Second), func() {
		if w.current == nil || !w.current.alive() {
			w.move(w.servers[w.rng.IntN(len(w.servers))])
		}
		w.keepAttached()
	})
}

// onServing is called when a primary starts serving.
func (w *world) onServing(h *primary) {
	w.trace("primary %d is serving", h.number)
	for _, other := range w.primaries {
		if other.epoch < h.epoch {
			w.checker.PrimaryOver(other.number)
			if !other.alive() {
				w.checker.Forget(other.number)
			}
		}
	}
}

// ended is called when an attachment has ended on its own.
func (w *world) ended(h *primary) {
	clear(h.bytes)
	if w.deposed(h) {
		w.checker.Forget(h.number)
	}
}

// deposed reports whether a primary newer than h has started serving requests.
func (w *world) deposed(h *primary) bool {
	for _, other := range w.primaries {
		if other.served && other.epoch > h.epoch {
			return true
		}
	}
	return false
}

// powerLost records that a replica lost its unsynced writes. Once every in-sync replica has lost
// them, powerLost notifies the consistency checker.
func (w *world) powerLost(s *server) {
	s.lostPower = true
	for _, r := range w.catalog.volume.GetReplicas() {
		if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC && !w.servers[r.GetId()-1].lostPower {
			return
		}
	}
	w.trace("all in-sync replicas lost power")
	w.checker.PowerLost()
}
