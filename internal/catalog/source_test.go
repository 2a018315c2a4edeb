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

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// call is a FollowCatalog without a network between its ends.
type call struct {
	ctx      context.Context
	requests chan *argonv1.FollowCatalogRequest
	answers  chan *argonv1.FollowCatalogResponse
	ended    chan struct{} // with err
	err      error
}

type asking struct{ *call }

func (c asking) Send(m *argonv1.FollowCatalogRequest) error { return pass(c.call, c.requests, m) }

func (c asking) Receive() (*argonv1.FollowCatalogResponse, error) { return next(c.call, c.answers) }

type answering struct{ *call }

func (c answering) Send(m *argonv1.FollowCatalogResponse) error { return pass(c.call, c.answers, m) }

func (c answering) Receive() (*argonv1.FollowCatalogRequest, error) { return next(c.call, c.requests) }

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

// voters serve the catalog to those that do not vote.
type voters struct {
	views   map[string]*catalog.View
	silent  sync.Map // names of those that answer nothing any more
	old     bool     // they know no such call
	begun   atomic.Int64
	servers atomic.Int64 // counts the records of servers that were told
	calls   sync.WaitGroup
}

func (v *voters) follow(serverID string) func(context.Context, *argonv1.Server) catalog.Stream {
	return func(ctx context.Context, at *argonv1.Server) catalog.Stream {
		v.begun.Add(1)
		c := &call{ctx: ctx, requests: make(chan *argonv1.FollowCatalogRequest, 100), answers: make(chan *argonv1.FollowCatalogResponse, 100), ended: make(chan struct{})}
		v.calls.Go(func() {
			defer close(c.ended)
			if v.old {
				c.err = errors.New("no such procedure")
				return
			}
			c.err = v.views[at.GetMeta().GetName()].Serve(ctx, serverID, answering{c}, muted{c, v, at.GetMeta().GetName()})
		})
		return asking{c}
	}
}

// muted keeps what a silent voter would answer.
type muted struct {
	*call
	voters *voters
	name   string
}

func (m muted) Send(r *argonv1.FollowCatalogResponse) error {
	if _, silent := m.voters.silent.Load(m.name); silent {
		return nil
	}
	for _, told := range r.GetRecords() {
		if told.GetKind() == catalog.KindServer {
			m.voters.servers.Add(1)
		}
	}
	return answering{m.call}.Send(r)
}

// world of a server that does not vote, and two that do.
type partWorld struct {
	*voters
	store *catalog.Store
	ids   map[string]string
	view  *catalog.View
	votes atomic.Bool
}

func newPartWorld(t *testing.T) *partWorld {
	t.Helper()
	s, _ := newStore(t)
	w := &partWorld{voters: &voters{views: map[string]*catalog.View{}}, store: s, ids: map[string]string{}}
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
	t.Cleanup(w.calls.Wait) // after the views have ended
	w.view = w.newView(t)
	synced(t, w.view)
	return w
}

// newView is that of the server that does not vote, as after a restart.
func (w *partWorld) newView(t *testing.T) *catalog.View {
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

// run makes a machine run on a server.
func (w *partWorld) run(t *testing.T, name, on string) *argonv1.Machine {
	t.Helper()
	m := machine(name)
	m.Assignment = &argonv1.Assignment{ServerId: w.ids[on]}
	if err := w.store.Machines.Create(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	return m
}

// TestPartOfACatalog: who does not vote has what concerns it, as soon as it was
// written, and is not woken for anything else.
func TestPartOfACatalog(t *testing.T) {
	w := newPartWorld(t)
	mine := w.run(t, "mine", "me")
	if st := synced(t, w.view); st.Of != w.ids["me"] || st.Machines.Len() != 1 || st.Servers.Len() != 3 || st.Cluster.GetId() != "c" {
		t.Errorf("of its own it has %d machines, %d servers and cluster %v", st.Machines.Len(), st.Servers.Len(), st.Cluster)
	}
	changed := w.view.Changed()
	other := w.run(t, "other", "one")
	if st := synced(t, w.view); st.Machines.Len() != 1 {
		t.Errorf("it has another server's machine")
	}
	select {
	case <-changed:
		t.Error("its loops were woken for another server's machine")
	default:
	}
	other.Assignment.ServerId = w.ids["me"]
	mine.Assignment.ServerId = w.ids["one"]
	for _, m := range []*argonv1.Machine{mine, other} {
		if err := w.store.Machines.Put(t.Context(), m); err != nil {
			t.Fatal(err)
		}
	}
	st := synced(t, w.view)
	if st.Machines.Len() != 1 || catalog.Named(&st.Machines, "other") == nil {
		t.Errorf("after the two changed places it has %d machines, the other: %v", st.Machines.Len(), catalog.Named(&st.Machines, "other"))
	}
	if err := w.view.Serve(t.Context(), "x", firstRequest{}, nil); !errors.Is(err, catalog.ErrPart) {
		t.Errorf("it serves others with its part: %v", err)
	}
}

// firstRequest is that of somebody who then waits.
type firstRequest struct{}

func (firstRequest) Receive() (*argonv1.FollowCatalogRequest, error) {
	return &argonv1.FollowCatalogRequest{}, nil
}

// TestPartLeavesASilentVoter: a voter that says nothing any more is left for another.
func TestPartLeavesASilentVoter(t *testing.T) {
	w := newPartWorld(t)
	for _, silent := range []string{"one", "two"} { // it follows one of them
		w.silent.Store(silent, true)
		m := w.run(t, "while "+silent+" is silent", "me")
		await(w.view, func(st *catalog.State) bool { return st.Machines.Has(m.GetMeta().GetId()) })
		w.silent.Delete(silent)
	}
	if w.begun.Load() < 2 {
		t.Error("it has asked one voter only")
	}
}

// TestPartOfOldVoters: voters that can't tell a part yet leave no server without the
// catalog.
func TestPartOfOldVoters(t *testing.T) {
	w := newPartWorld(t)
	w.run(t, "mine", "me")
	w.old = true // for calls from now on
	if st := synced(t, w.newView(t)); st.Of != "" || st.Machines.Len() != 1 {
		t.Errorf("it has %d machines of server %q's part", st.Machines.Len(), st.Of)
	}
}

// TestPartBeginsWithTheNewest: what a server first sees is not what a voter that is cut
// off takes for true. Its own guests would be ended ones.
func TestPartBeginsWithTheNewest(t *testing.T) {
	w := newPartWorld(t)
	cutOff := catalog.NewView(w.store, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = cutOff.Run(ctx) })
	synced(t, cutOff)
	cancel()
	running.Wait()
	w.run(t, "mine", "me")
	w.views["one"] = cutOff
	for range 8 { // each asks one of the two
		view := w.newView(t)
		await(view, func(st *catalog.State) bool { return true })
		if view.State().Machines.Len() != 1 {
			t.Fatal("it begins without the machine that runs on it")
		}
	}
}

// TestPartBecomesTheWhole: a server that comes to vote holds everything, and one that
// does not any more its part; meanwhile it never has less than concerns it, and never
// goes back.
func TestPartBecomesTheWhole(t *testing.T) {
	w := newPartWorld(t)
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
				t.Errorf("at revision %d, after %d, it has %d machines", st.Revision, last, st.Machines.Len())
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
		await(w.view, func(st *catalog.State) bool { return st.Of == "" && st.Machines.Len() == 2 })
		w.votes.Store(false)
		await(w.view, func(st *catalog.State) bool { return st.Of != "" && st.Machines.Len() == 1 })
	}
	release, err := w.view.HoldWhole(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if st := synced(t, w.view); st.Of != "" || st.Machines.Len() != 2 {
		t.Errorf("somebody needs the whole, and it has %d machines", st.Machines.Len())
	}
	release()
	await(w.view, func(st *catalog.State) bool { return st.Of != "" })
	cancel()
	looking.Wait()
}

// TestIncludedVolume: a volume that a user wants is there for as long as they do.
func TestIncludedVolume(t *testing.T) {
	w := newPartWorld(t)
	v := &argonv1.Volume{Meta: &argonv1.Meta{Name: "v"}}
	if err := w.store.Volumes.Create(t.Context(), v); err != nil {
		t.Fatal(err)
	}
	if synced(t, w.view).Volumes.Len() != 0 {
		t.Error("it has a volume that does not concern it")
	}
	release, err := w.view.Include(t.Context(), v.GetMeta().GetId())
	if err != nil {
		t.Fatal(err)
	}
	if w.view.State().Volumes.Len() != 1 {
		t.Error("it has not the volume that was asked for")
	}
	release()
	await(w.view, func(st *catalog.State) bool { return st.Volumes.Len() == 0 }) // nobody wants it any more
}

// Who goes to another teller is not told the servers that it knows, and misses no change of them.
func TestPartKeepsServers(t *testing.T) {
	w := newPartWorld(t)
	extra := &argonv1.Server{Meta: &argonv1.Meta{Name: "extra"}, Roles: record.AllRoles()}
	for _, c := range []struct {
		what      string
		change    func(context.Context, *argonv1.Server) error
		has, told int
	}{
		{"joined", w.store.Servers.Create, 4, 2}, // that one, and its own
		{"was removed", w.store.Servers.Delete, 3, 3},
	} {
		for w.view.ToldBy() == "" {
			runtime.Gosched()
		}
		w.silent.Clear()
		w.silent.Store(w.view.State().Servers.Get(w.view.ToldBy()).GetMeta().GetName(), true)
		w.servers.Store(0)
		begun := w.begun.Load()
		if err := c.change(t.Context(), extra); err != nil {
			t.Fatal(err)
		}
		if has := synced(t, w.view).Servers.Len(); has != c.has {
			t.Errorf("a server %s: it knows %d, want %d", c.what, has, c.has)
		}
		if told, calls := w.servers.Load(), w.begun.Load()-begun; told > int64(c.told)*calls {
			t.Errorf("a server %s: it was told %d in %d calls, want %d in each", c.what, told, calls, c.told)
		}
	}
}
