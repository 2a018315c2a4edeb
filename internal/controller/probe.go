package controller

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file probes the servers whose leases are about to expire. The results are ready when a lease
// expires, so a server that does not answer fails over without waiting for a probe.

const (
	probeInterval = 500 * time.Millisecond
	// maxProbes limits the number of concurrent probes.
	maxProbes = 64
)

// Liveness provides an Observer with information that is not in the catalog. All fields are
// required.
type Liveness struct {
	// Held returns how long this server has held its lease without a lapse.
	Held func() time.Duration
	// Late returns the IDs of the servers whose leases have less than the given time left. ok is
	// false if this server cannot know that, in which case it probes no servers.
	Late func(ctx context.Context, left time.Duration) (serverIDs []string, ok bool)
	// Predecessor returns the server that has failed as the etcd leader of a working cluster, if any, and the time since then.
	Predecessor func() (serverID string, ago time.Duration)
	// Probe returns nil if the server's daemon responds on its API port.
	Probe func(context.Context, *argonv1.Server) error
}

// signals returns the current signals. The caller must hold mu.
func (o *Observer) signals(st *catalog.State, now time.Time) (sig signals) {
	if o.liveness.Held != nil {
		sig.leasedSince = now.Add(-o.liveness.Held())
	}
	if o.liveness.Predecessor != nil {
		// The exemption lasts until the other grace periods have ended, and no longer, because another outage may follow.
		if id, ago := o.liveness.Predecessor(); ago < leaseTime(st)+2*GracePeriod(st) {
			sig.failedLeader = id
		}
	}
	sig.late, sig.answering = o.probes.results(leaseTime(st))
	return sig
}

// probeLateServers probes the servers that are late, or have no lease but are not lost yet, until
// ctx is done.
func (o *Observer) probeLateServers(ctx context.Context) {
	defer o.probes.running.Wait()
	for backoff.Sleep(ctx, backoff.UntilNextTick(probeInterval)) == nil {
		st := o.view.State()
		if st == nil {
			continue
		}
		late, ok := o.liveness.Late(ctx, leaseTime(st)/2)
		if o.probes.setLate(late); !ok {
			continue
		}
		suspects := slices.Concat(late, o.inGrace())
		rand.Shuffle(len(suspects), func(i, j int) { suspects[i], suspects[j] = suspects[j], suspects[i] })
		for _, id := range suspects {
			if s := st.Servers.Get(id); s != nil {
				o.probes.start(ctx, s, leaseTime(st), o.liveness.Probe)
			}
		}
	}
}

// inGrace returns the servers that have no lease and are not lost.
func (o *Observer) inGrace() (serverIDs []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for id := range o.seen.absent {
		if _, lost := o.seen.Lost[id]; !lost {
			serverIDs = append(serverIDs, id)
		}
	}
	return serverIDs
}

// prober runs probes and keeps their results. The zero value is ready, and safe for concurrent use.
type prober struct {
	running sync.WaitGroup

	mu      sync.Mutex
	late    []string
	pending map[string]bool
	// answered holds the time of each server's latest response, unless a later probe has failed.
	answered map[string]time.Time
}

func (p *prober) setLate(serverIDs []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.late = serverIDs
}

// start probes a server in the background, unless it is being probed or too many probes are running.
func (p *prober) start(ctx context.Context, s *argonv1.Server, timeout time.Duration, probe func(context.Context, *argonv1.Server) error) {
	id := s.GetMeta().GetId()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pending[id] || len(p.pending) >= maxProbes {
		return
	}
	if p.pending == nil {
		p.pending, p.answered = map[string]bool{}, map[string]time.Time{}
	}
	p.pending[id] = true
	p.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		err := probe(ctx, s)
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.pending, id)
		if delete(p.answered, id); err == nil {
			p.answered[id] = time.Now()
		}
	})
}

// results returns the late servers, and the servers that have answered within maxAge.
func (p *prober) results(maxAge time.Duration) (late []string, answering map[string]bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	answering = map[string]bool{}
	for id, at := range p.answered {
		if time.Since(at) < maxAge {
			answering[id] = true
		} else {
			delete(p.answered, id)
		}
	}
	return p.late, answering
}
