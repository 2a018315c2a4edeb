package sim

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file has made-up servers told the catalog, by the real code, but without a network in between.

// askEvery is how long a stand-in hears nothing until it asks who tells it the catalog. A view waits as long.
func (w *World) askEvery() time.Duration {
	return catalog.Lenient(time.Second, w.opts.Servers)
}

// serve has a voter or a relay tell a server, until either ends. Relays tell from a voter's view: each
// would hold the same, and there is no room for a dozen.
func (w *World) serve(ctx context.Context, tellerID, serverID string, requests catalog.Requests, answers catalog.Answers) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	view, part := w.viewOf(tellerID), relaysPart
	if w.voter(tellerID) != nil {
		part = votersPart
	} else if s := w.server(tellerID); s == nil || s.life.Load() == nil {
		return fmt.Errorf("server %s does not answer", tellerID)
	} else {
		defer context.AfterFunc(*s.life.Load(), cancel)()
	}
	as(ctx, part, func() { err = view.Serve(ctx, serverID, requests, answers) })
	return err
}

func (w *World) viewOf(tellerID string) *catalog.View {
	if v := w.voter(tellerID); v != nil {
		return v.view
	}
	w.mu.RLock()
	defer w.mu.RUnlock()
	return w.voters[len(w.voters)-1].view // the first one leads and is lost in runs, and no relay with it
}

// end is one of the ends of a FollowCatalog.
type end[Out, In any] struct {
	ctx context.Context
	out chan Out
	in  chan In
}

func (e end[Out, In]) Send(m Out) error {
	select {
	case e.out <- m:
		return nil
	case <-e.ctx.Done():
		return io.EOF
	}
}

func (e end[Out, In]) Receive() (m In, err error) {
	select {
	case m = <-e.in:
		return m, nil
	case <-e.ctx.Done():
		return m, io.EOF
	}
}

// call is catalog.Source.Follow.
func (s *server) call(ctx context.Context, at *argonv1.Server) catalog.Stream {
	type (
		request = *argonv1.FollowCatalogRequest
		answer  = *argonv1.FollowCatalogResponse
	)
	ctx, cancel := context.WithCancel(ctx)
	const buffered = 64 // as a connection does
	requests, answers := make(chan request, buffered), make(chan answer, buffered)
	s.loops.Go(func() {
		defer cancel()
		far := end[answer, request]{ctx, answers, requests}
		_ = s.w.serve(ctx, at.GetMeta().GetId(), s.id, far, far) // the view sees the call end
	})
	return end[request, answer]{ctx, requests, answers}
}

// follow has the stand-in told what concerns it, by whom a view would ask.
func (s *standIn) follow(ctx context.Context) {
	tellers := catalog.Tellers{ServerID: s.id}
	for ctx.Err() == nil {
		st := s.w.firstVoter().view.State()
		at := tellers.Choose(st, time.Now()).GetMeta().GetId()
		t := &told{server: s, from: s.w.viewOf(at), ctx: ctx, heard: make(chan struct{}, 1)}
		t.revision.Store(st.Revision)
		_ = s.w.serve(ctx, at, s.id, t, t) // whatever it was, another is asked
		tellers.Failed(at, time.Now())
		_ = backoff.Sleep(ctx, rand.N(time.Second))
	}
}

// told is a stand-in's end of what it is told.
type told struct {
	server   *standIn
	ctx      context.Context
	from     *catalog.View
	heard    chan struct{}
	asked    bool
	revision atomic.Int64
	// machines and volumes are the server's, once the first of it has been told.
	machines map[string]*argonv1.Machine
	volumes  map[string]*argonv1.Volume
}

// Receive implements catalog.Requests: it asks when there was no news for a while.
func (t *told) Receive() (*argonv1.FollowCatalogRequest, error) {
	if t.asked {
		quiet := time.NewTimer(t.server.w.askEvery())
		defer quiet.Stop()
		for waiting := true; waiting; {
			select {
			case <-t.heard:
				quiet.Reset(t.server.w.askEvery())
			case <-quiet.C:
				waiting = false
			case <-t.ctx.Done():
				return nil, io.EOF
			}
		}
	}
	t.asked = true
	return &argonv1.FollowCatalogRequest{Revision: t.revision.Load()}, nil
}

// Send implements catalog.Answers. Thousands of copies have no room in one process: of what it is told
// it keeps its machines and volumes only, and those as the teller has them.
func (t *told) Send(res *argonv1.FollowCatalogResponse) error {
	s := t.server
	if t.machines == nil {
		t.machines, t.volumes = map[string]*argonv1.Machine{}, map[string]*argonv1.Volume{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	st := t.from.State()
	for _, r := range res.GetRecords() {
		switch id := r.GetId(); r.GetKind() {
		case catalog.KindMachine:
			if delete(t.machines, id); bytes.Contains(r.Value, []byte(s.id)) { // else it is another server's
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
	s.machines, s.volumes = t.machines, t.volumes
	select {
	case t.heard <- struct{}{}:
	default:
	}
	if len(res.GetRecords()) > 0 {
		s.wake()
	}
	return nil
}
