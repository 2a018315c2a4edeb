package sim

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file distributes the catalog to the simulated servers, using the real code but no network.

// pollInterval returns how long a stub agent waits for a catalog update. If none arrives in that
// time, the agent polls the voter or relay from which it streams the catalog. A real catalog.View
// uses the same interval.
func (w *World) pollInterval() time.Duration {
	return catalog.ScaleTimeout(time.Second, w.opts.Servers)
}

// serve streams the catalog from a voter or a relay to a server, until either side stops. A
// simulated relay does not keep its own in-memory copy of the catalog, but reads a voter's copy.
// The relays' copies would be identical, and a dozen of them would not fit in memory.
func (w *World) serve(ctx context.Context, sourceID, serverID string, requests catalog.Requests, answers catalog.Responses) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	view, part := w.viewOf(sourceID), relaysPart
	if w.voter(sourceID) != nil {
		part = votersPart
	} else if s := w.server(sourceID); s == nil || s.life.Load() == nil {
		return fmt.Errorf("server %s is unreachable", sourceID)
	} else {
		defer context.AfterFunc(*s.life.Load(), cancel)()
	}
	withPartLabel(ctx, part, func() { err = view.Serve(ctx, serverID, requests, answers) })
	return err
}

func (w *World) viewOf(sourceID string) *catalog.View {
	if v := w.voter(sourceID); v != nil {
		return v.view
	}
	w.mu.RLock()
	defer w.mu.RUnlock()
	// Use the last voter, because the first is the leader and is killed in some runs, which must not affect the relays.
	return w.voters[len(w.voters)-1].view
}

// streamEnd is one end of a FollowCatalog stream.
type streamEnd[Out, In any] struct {
	ctx context.Context
	out chan Out
	in  chan In
}

func (e streamEnd[Out, In]) Send(m Out) error {
	select {
	case e.out <- m:
		return nil
	case <-e.ctx.Done():
		return io.EOF
	}
}

func (e streamEnd[Out, In]) Receive() (m In, err error) {
	select {
	case m = <-e.in:
		return m, nil
	case <-e.ctx.Done():
		return m, io.EOF
	}
}

// call implements catalog.Source.Follow.
func (s *server) call(ctx context.Context, at *argonv1.Server) (catalog.Stream, error) {
	type (
		request = *peerv1.FollowCatalogRequest
		answer  = *peerv1.FollowCatalogResponse
	)
	ctx, cancel := context.WithCancel(ctx)
	const buffered = 64 // This simulates a connection's buffering.
	requests, answers := make(chan request, buffered), make(chan answer, buffered)
	s.loops.Go(func() {
		defer cancel()
		far := streamEnd[answer, request]{ctx, answers, requests}
		// The error can be ignored, because the view notices that the stream has ended.
		_ = s.w.serve(ctx, at.GetMeta().GetId(), s.id, far, far)
	})
	return streamEnd[request, answer]{ctx, requests, answers}, nil
}

// follow receives the catalog records that concern the stub agent's server. It streams them from
// the same voter or relay that a real catalog.View would choose.
func (s *stubAgent) follow(ctx context.Context) {
	sources := catalog.SourcePicker{ServerID: s.id}
	for ctx.Err() == nil {
		st := s.w.firstVoter().view.State()
		at := sources.Choose(st, time.Now()).GetMeta().GetId()
		t := &stubStream{server: s, from: s.w.viewOf(at), ctx: ctx, updated: make(chan struct{}, 1)}
		t.revision.Store(st.Revision)
		_ = s.w.serve(ctx, at, s.id, t, t) // After any error, another source is tried.
		sources.Failed(at, time.Now())
		_ = backoff.Sleep(ctx, rand.N(time.Second))
	}
}

// stubStream is a stub agent's end of the catalog stream.
type stubStream struct {
	server   *stubAgent
	ctx      context.Context
	from     *catalog.View
	updated  chan struct{}
	asked    bool
	revision atomic.Int64
	// The machines and volumes fields hold the records of the server's machines and volumes. Both
	// are nil until the first response arrives on the catalog stream.
	machines map[string]*catalogv1.Machine
	volumes  map[string]*catalogv1.Volume
}

// Receive implements catalog.Requests. It polls when there has been no update for a while.
func (t *stubStream) Receive() (*peerv1.FollowCatalogRequest, error) {
	if t.asked {
		quiet := time.NewTimer(t.server.w.pollInterval())
		defer quiet.Stop()
		for waiting := true; waiting; {
			select {
			case <-t.updated:
				quiet.Reset(t.server.w.pollInterval())
			case <-quiet.C:
				waiting = false
			case <-t.server.poll:
				waiting = false
			case <-t.ctx.Done():
				return nil, io.EOF
			}
		}
	}
	t.asked = true
	return &peerv1.FollowCatalogRequest{Revision: max(t.revision.Load(), t.server.wanted.Load())}, nil
}

// Send implements catalog.Responses. It keeps only the records of this server's machines and
// volumes, and it shares those records with the sender instead of copying them. Both measures save
// memory: thousands of complete catalog.View caches would not fit in one process.
func (t *stubStream) Send(res *peerv1.FollowCatalogResponse) error {
	s := t.server
	if t.machines == nil {
		t.machines, t.volumes = map[string]*catalogv1.Machine{}, map[string]*catalogv1.Volume{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	st := t.from.State()
	for _, r := range res.GetRecords() {
		switch id := r.GetId(); r.GetKind() {
		case catalog.KindMachine:
			// A record that does not mention this server's ID belongs to another server.
			if delete(t.machines, id); bytes.Contains(r.Value, []byte(s.id)) {
				t.machines[id] = st.Machines.Get(id)
			}
		case catalog.KindVolume:
			if delete(t.volumes, id); r.Value != nil {
				t.volumes[id] = st.Volumes.Get(id)
			}
		}
	}
	if res.GetMore() {
		return nil
	}
	t.revision.Store(res.GetRevision())
	s.machines, s.volumes, s.revision = t.machines, t.volumes, res.GetRevision()
	notify(t.updated)
	notify(s.advanced)
	if len(res.GetRecords()) > 0 {
		s.wake()
	}
	return nil
}
