package sim

import (
	"context"
	"time"

	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// This file requests promises, as a server whose lease is late would, and checks that no other server
// becomes the primary while they last (I10).

// promiseLimit is the longest promise. It exceeds the time that a new primary waits for unresponsive
// replicas, so that a single replica without a promise is enough for a takeover.
const promiseLimit = 8 * time.Second

// promiseOptions returns the options for the server's replica store.
func (s *server) promiseOptions() *replica.PromiseOptions {
	if !s.w.opts.Promises {
		return nil
	}
	return &replica.PromiseOptions{
		FS: s.runFS, Dir: "/",
		Now:   func() time.Duration { return s.w.now - s.booted },
		Limit: func() time.Duration { return promiseLimit },
	}
}

// keepPromising requests promises at random intervals. Deposed primaries do so too.
func (h *primary) keepPromising() {
	w := h.w
	w.after(w.between(time.Millisecond, 3*time.Second), func() {
		if w.quiet || !h.alive() {
			return
		}
		if !h.paused {
			h.promise(w.between(time.Second, promiseLimit))
		}
		h.keepPromising()
	})
}

// promise is the counterpart of mirror.Attachment.Promise.
func (h *primary) promise(d time.Duration) {
	w, began := h.w, h.w.now
	ask, err := h.core.BeginPromise(began, d)
	if err != nil {
		return
	}
	missing := len(ask)
	for _, at := range ask {
		h.askPromise(at, d, func() {
			if missing--; missing > 0 {
				return
			}
			w.trace("primary %d holds promises until %s", h.number, began+d)
			w.stats.Promises++
			h.promisedUntil = max(h.promisedUntil, began+d)
			w.checkPromises()
		})
	}
}

// askPromise sends one request, and calls granted if the replica's promise arrives. A hung disk does
// not delay the request.
func (h *primary) askPromise(at mirror.Location, d time.Duration, granted func()) {
	w, s := h.w, h.w.servers[at.ReplicaID-1]
	w.after(w.delay(), func() {
		if !s.up || !w.reachable(h.server.number, s.number) {
			return
		}
		r, err := s.store.Get(volumeID, at.ReplicaID)
		if err != nil || r.Promise(context.Background(), h.epoch, h.server.name, d) != nil {
			return
		}
		w.after(w.delay(), func() {
			if h.alive() && w.reachable(s.number, h.server.number) {
				granted()
			}
		})
	})
}

// checkPromises fails the run if another server became the primary before the promises to an earlier
// primary expired. Promises count even after their attachment has ended, because the guest can
// outlive it.
func (w *world) checkPromises() {
	for _, old := range w.primaries {
		for _, h := range w.primaries {
			if h.served && h.epoch > old.epoch && h.server.name != old.server.name && h.servedAt < old.promisedUntil {
				w.fail("primary %d on %s started serving at %s, but primary %d on %s holds promises until %s",
					h.number, h.server.name, h.servedAt, old.number, old.server.name, old.promisedUntil)
			}
		}
	}
}
