package catalog_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// call is an in-memory FollowCatalog stream.
type call struct {
	ctx      context.Context
	requests chan *peerv1.FollowCatalogRequest
	answers  chan *peerv1.FollowCatalogResponse
	ended    chan struct{} // closed after err is set
	err      error
}

type clientStream struct{ *call }

func (c clientStream) Send(m *peerv1.FollowCatalogRequest) error { return pass(c.call, c.requests, m) }

func (c clientStream) Receive() (*peerv1.FollowCatalogResponse, error) {
	return next(c.call, c.answers)
}

type serverStream struct{ *call }

func (c serverStream) Send(m *peerv1.FollowCatalogResponse) error { return pass(c.call, c.answers, m) }

func (c serverStream) Receive() (*peerv1.FollowCatalogRequest, error) {
	return next(c.call, c.requests)
}

func pass[M any](c *call, to chan M, m M) error {
	select {
	case to <- m:
		return nil
	case <-c.ended:
		return io.EOF
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

func next[M any](c *call, from chan M) (m M, err error) {
	select {
	case m = <-from:
		return m, nil
	case <-c.ended:
		return m, errors.Join(io.EOF, c.err)
	case <-c.ctx.Done():
		return m, c.ctx.Err()
	}
}

// voters serves the catalog to non-voting servers.
type voters struct {
	views   map[string]*catalog.View
	silent  sync.Map // names of the voters that have stopped responding
	old     bool     // the voters do not implement FollowCatalog
	begun   atomic.Int64
	servers atomic.Int64 // number of server records sent
	calls   sync.WaitGroup
}

func (v *voters) follow(serverID string) func(context.Context, *argonv1.Server) (catalog.Stream, error) {
	return func(ctx context.Context, at *argonv1.Server) (catalog.Stream, error) {
		v.begun.Add(1)
		c := &call{ctx: ctx, requests: make(chan *peerv1.FollowCatalogRequest, 100), answers: make(chan *peerv1.FollowCatalogResponse, 100), ended: make(chan struct{})}
		v.calls.Go(func() {
			defer close(c.ended)
			if v.old {
				c.err = errors.New("no such procedure")
				return
			}
			c.err = v.views[at.GetMeta().GetName()].Serve(ctx, serverID, serverStream{c}, muted{c, v, at.GetMeta().GetName()})
		})
		return clientStream{c}, nil
	}
}

// muted drops the responses of a silent voter.
type muted struct {
	*call
	voters *voters
	name   string
}

func (m muted) Send(r *peerv1.FollowCatalogResponse) error {
	if _, silent := m.voters.silent.Load(m.name); silent {
		return nil
	}
	for _, told := range r.GetRecords() {
		if told.GetKind() == catalog.KindServer {
			m.voters.servers.Add(1)
		}
	}
	return serverStream{m.call}.Send(r)
}

// partialViewFixture is a cluster with two voters and one non-voting server.
type partialViewFixture struct {
	*voters
	store *catalog.Store
	ids   map[string]string
	view  *catalog.View
	votes atomic.Bool
}

func newPartialViewFixture(t *testing.T) *partialViewFixture {
	t.Helper()
	s, _ := newStore(t)
	w := &partialViewFixture{voters: &voters{views: map[string]*catalog.View{}}, store: s, ids: map[string]string{}}
	for name, role := range map[string]argonv1.VoterRole{
		"one": argonv1.VoterRole_VOTER_ROLE_VOTER, "two": argonv1.VoterRole_VOTER_ROLE_VOTER, "me": argonv1.VoterRole_VOTER_ROLE_CLIENT,
	} {
		r := &argonv1.Server{Meta: &argonv1.Meta{Name: name}, Roles: record.AllRoles(), VoterRole: role}
		if err := s.Servers.Create(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		w.ids[name] = r.GetMeta().GetId()
	}
	w.views["one"], w.views["two"] = runView(t, s), runView(t, s)
	t.Cleanup(w.calls.Wait) // runs after the views have stopped
	w.view = w.newView(t)
	synced(t, w.view)
	return w
}

// newView returns a fresh view for the non-voting server, as after a restart.
func (w *partialViewFixture) newView(t *testing.T) *catalog.View {
	view := catalog.NewView(w.store, slog.New(slog.DiscardHandler)).From(catalog.Source{
		ServerID: w.ids["me"], Whole: func(*catalog.State) bool { return w.votes.Load() }, Follow: w.follow(w.ids["me"]),
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := view.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { cancel(); running.Wait() })
	return view
}

// run creates a machine that is assigned to a server.
func (w *partialViewFixture) run(t *testing.T, name, on string) *catalogv1.Machine {
	t.Helper()
	m := machine(name)
	m.Assignment = &catalogv1.Assignment{ServerId: w.ids[on]}
	if err := w.store.Machines.Create(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	return m
}

// A non-voter receives the records that are relevant to it as soon as they are written, and is not
// woken by other changes.
func TestPartialView(t *testing.T) {
	w := newPartialViewFixture(t)
	mine := w.run(t, "mine", "me")
	if st := synced(t, w.view); st.ScopeServerID != w.ids["me"] || st.Machines.Len() != 1 || st.Servers.Len() != 3 || st.Cluster.GetId() != "c" {
		t.Errorf("partial view has %d machines, %d servers and cluster %v", st.Machines.Len(), st.Servers.Len(), st.Cluster)
	}
	changed := w.view.Changed()
	other := w.run(t, "other", "one")
	if st := synced(t, w.view); st.Machines.Len() != 1 {
		t.Errorf("view contains another server's machine")
	}
	select {
	case <-changed:
		t.Error("view signaled a change for another server's machine")
	default:
	}
	other.Assignment.ServerId = w.ids["me"]
	mine.Assignment.ServerId = w.ids["one"]
	for _, m := range []*catalogv1.Machine{mine, other} {
		if err := w.store.Machines.Put(t.Context(), m); err != nil {
			t.Fatal(err)
		}
	}
	st := synced(t, w.view)
	if st.Machines.Len() != 1 || catalog.Named(&st.Machines, "other") == nil {
		t.Errorf("after the swap the view has %d machines; other = %v", st.Machines.Len(), catalog.Named(&st.Machines, "other"))
	}
	if err := w.view.Serve(t.Context(), "x", firstRequest{}, nil); !errors.Is(err, catalog.ErrPart) {
		t.Errorf("Serve on a partial view: %v, want ErrPart", err)
	}
}

// firstRequest is a request stream that sends only empty requests.
type firstRequest struct{}

func (firstRequest) Receive() (*peerv1.FollowCatalogRequest, error) {
	return &peerv1.FollowCatalogRequest{}, nil
}

// A view switches to another voter when its source stops responding.
func TestPartialViewLeavesSilentVoter(t *testing.T) {
	w := newPartialViewFixture(t)
	for _, silent := range []string{"one", "two"} { // the view follows one of them
		w.silent.Store(silent, true)
		m := w.run(t, "while "+silent+" is silent", "me")
		await(w.view, func(st *catalog.State) bool { return st.Machines.Has(m.GetMeta().GetId()) })
		w.silent.Delete(silent)
	}
	if w.begun.Load() < 2 {
		t.Error("view contacted only one voter")
	}
}

// A server still gets the catalog if the voters run a version that is too old to stream a subset of
// it.
func TestPartialViewWithOldVoters(t *testing.T) {
	w := newPartialViewFixture(t)
	w.run(t, "mine", "me")
	w.old = true // applies to new calls
	if st := synced(t, w.newView(t)); st.ScopeServerID != "" || st.Machines.Len() != 1 {
		t.Errorf("view has %d machines and is scoped to server %q", st.Machines.Len(), st.ScopeServerID)
	}
}

// A server must not load its initial catalog state from a partitioned voter. That state is stale,
// so the server would treat its own guests as terminated.
func TestPartialViewStartsAtLatestRevision(t *testing.T) {
	w := newPartialViewFixture(t)
	cutOff := catalog.NewView(w.store, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = cutOff.Run(ctx) })
	synced(t, cutOff)
	cancel()
	running.Wait()
	w.run(t, "mine", "me")
	w.views["one"] = cutOff
	for range 8 { // each view picks one of the two voters
		view := w.newView(t)
		await(view, func(st *catalog.State) bool { return true })
		if view.State().Machines.Len() != 1 {
			t.Fatal("first state lacks the server's own machine")
		}
	}
}

// A view holds the full catalog once its server becomes a voter, and only a subset again when the
// server stops voting. Throughout, the view contains all records relevant to the server, and its
// revision never decreases.
func TestViewSwitchesBetweenPartialAndFull(t *testing.T) {
	w := newPartialViewFixture(t)
	w.run(t, "mine", "me")
	w.run(t, "other", "one")
	synced(t, w.view)
	ctx, cancel := context.WithCancel(t.Context())
	var looking sync.WaitGroup
	looking.Go(func() {
		var last int64
		for ctx.Err() == nil {
			changed := w.view.Changed()
			st := w.view.State()
			if catalog.Named(&st.Machines, "mine") == nil || st.Revision < last {
				t.Errorf("view has revision %d after %d, with %d machines", st.Revision, last, st.Machines.Len())
			}
			last = st.Revision
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	})
	for range 2 {
		w.votes.Store(true)
		await(w.view, func(st *catalog.State) bool { return st.ScopeServerID == "" && st.Machines.Len() == 2 })
		w.votes.Store(false)
		await(w.view, func(st *catalog.State) bool { return st.ScopeServerID != "" && st.Machines.Len() == 1 })
	}
	release, err := w.view.HoldWhole(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if st := synced(t, w.view); st.ScopeServerID != "" || st.Machines.Len() != 2 {
		t.Errorf("view has %d machines during HoldWhole, want 2", st.Machines.Len())
	}
	release()
	await(w.view, func(st *catalog.State) bool { return st.ScopeServerID != "" })
	cancel()
	looking.Wait()
}

// A volume that was requested with Include stays in the view until it is released.
func TestIncludedVolume(t *testing.T) {
	w := newPartialViewFixture(t)
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Name: "v"}}
	if err := w.store.Volumes.Create(t.Context(), v); err != nil {
		t.Fatal(err)
	}
	if synced(t, w.view).Volumes.Len() != 0 {
		t.Error("view contains a volume outside its scope")
	}
	release, err := w.view.Include(t.Context(), v.GetMeta().GetId())
	if err != nil {
		t.Fatal(err)
	}
	if w.view.State().Volumes.Len() != 1 {
		t.Error("view lacks the included volume")
	}
	release()
	await(w.view, func(st *catalog.State) bool { return st.Volumes.Len() == 0 }) // the volume has been released
}

// When a view switches to a new source server, the new source does not resend the server records
// that the view already has. The view still receives every change to those records.
func TestPartialViewKeepsServers(t *testing.T) {
	w := newPartialViewFixture(t)
	extra := &argonv1.Server{Meta: &argonv1.Meta{Name: "extra"}, Roles: record.AllRoles()}
	for _, c := range []struct {
		what      string
		change    func(context.Context, *argonv1.Server) error
		has, told int
	}{
		{"joined", w.store.Servers.Create, 4, 2}, // the new server and the follower itself
		{"was removed", w.store.Servers.Delete, 3, 3},
	} {
		for w.view.SourceID() == "" {
			runtime.Gosched()
		}
		w.silent.Clear()
		w.silent.Store(w.view.State().Servers.Get(w.view.SourceID()).GetMeta().GetName(), true)
		w.servers.Store(0)
		begun := w.begun.Load()
		if err := c.change(t.Context(), extra); err != nil {
			t.Fatal(err)
		}
		if has := synced(t, w.view).Servers.Len(); has != c.has {
			t.Errorf("a server %s: view has %d servers, want %d", c.what, has, c.has)
		}
		if told, calls := w.servers.Load(), w.begun.Load()-begun; told > int64(c.told)*calls {
			t.Errorf("a server %s: %d server records sent in %d calls, want %d per call", c.what, told, calls, c.told)
		}
	}
}
