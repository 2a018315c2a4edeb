package catalog_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func runView(t testing.TB, s *catalog.Store) *catalog.View {
	t.Helper()
	v := catalog.NewView(s, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := v.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return v
}

// synced returns the view's state once it reflects all earlier writes.
func synced(t testing.TB, v *catalog.View) *catalog.State {
	t.Helper()
	if err := v.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	return v.State()
}

// await waits, as a reconciliation loop would, until the view's state satisfies the predicate.
func await(v *catalog.View, wanted func(*catalog.State) bool) {
	for {
		changed := v.Changed()
		if st := v.State(); st != nil && wanted(st) {
			return
		}
		<-changed
	}
}

// fataler is the subset of methods shared by testing.T and rapid.T.
type fataler interface {
	Fatalf(format string, args ...any)
	Helper()
}

// equalsCatalog checks that an idle view matches the tables' contents.
func equalsCatalog(ctx context.Context, t fataler, s *catalog.Store, v *catalog.View) {
	t.Helper()
	if err := v.Sync(ctx); err != nil {
		t.Fatalf("Sync: %v", err)
	}
	st := v.State()
	sameRecords(ctx, t, s.Servers, &st.Servers)
	sameRecords(ctx, t, s.Images, &st.Images)
	sameRecords(ctx, t, s.Volumes, &st.Volumes)
	sameRecords(ctx, t, s.Machines, &st.Machines)
}

func sameRecords[T interface {
	proto.Message
	GetMeta() *argonv1.Meta
}](ctx context.Context, t fataler, table catalog.Table[T], shown *catalog.Records[T]) {
	t.Helper()
	list, err := table.List(ctx)
	if err != nil {
		t.Fatalf("List: %v", err)
	}
	got, want := maps.Collect(shown.All()), map[string]T{}
	for _, r := range list {
		want[r.GetMeta().GetId()] = r
	}
	if !maps.EqualFunc(got, want, func(a, b T) bool { return proto.Equal(a, b) }) {
		t.Fatalf("view has %v, catalog has %v", got, want)
	}
}

// After any sequence of changes, network partitions and etcd compactions, the view holds the same
// records that Table.List returns.
func TestViewEqualsCatalog(t *testing.T) {
	etcd, cli := catalogtest.StartEtcd(t)
	s := create(t, cli)
	watching, err := catalog.Open(t.Context(), etcd.Client("view"))
	if err != nil {
		t.Fatal(err)
	}
	v := runView(t, watching)
	ctx := t.Context()
	kept := newFollower(v)
	rapid.Check(t, func(t *rapid.T) {
		for range rapid.IntRange(1, 12).Draw(t, "changes") {
			name := fmt.Sprint("r", rapid.IntRange(0, 3).Draw(t, "name"))
			switch rapid.IntRange(0, 12).Draw(t, "kind") {
			case 0, 1:
				alter(ctx, t, s.Servers, &argonv1.Server{Meta: &argonv1.Meta{Name: name}, Roles: record.AllRoles()})
			case 2, 3:
				alter(ctx, t, s.Images, &catalogv1.Image{Meta: &argonv1.Meta{Name: name}})
			case 4, 5:
				alter(ctx, t, s.Volumes, &catalogv1.Volume{Meta: &argonv1.Meta{Name: name}})
			case 6, 7:
				alter(ctx, t, s.Machines, machine(name))
			case 8:
				if err := s.Events.Append(ctx, &argonv1.Event{}); err != nil {
					t.Fatal(err)
				}
			case 9:
				etcd.Cut("view")
			case 10:
				etcd.Heal("view")
			case 11:
				compact(ctx, t, cli)
			}
		}
		etcd.Heal("view")
		equalsCatalog(ctx, t, s, v)
		kept.catchUp(t)
	})
	if kept.incremental == 0 {
		t.Error("feed never delivered an incremental change")
	}
}

// follower maintains a copy of a view's machines from a feed.
type follower struct {
	feed     *catalog.Feed
	machines map[string]*catalogv1.Machine
	// incremental counts the incremental updates received.
	incremental int
}

func newFollower(v *catalog.View) *follower { return &follower{feed: v.Feed()} }

func (f *follower) catchUp(t fataler) {
	t.Helper()
	st, changes := f.feed.Take()
	if changes.All {
		f.machines = maps.Collect(st.Machines.All())
	} else if !changes.None() {
		f.incremental++
	}
	for r := range changes.Refs {
		switch m := st.Machines.Get(r.ID); {
		case r.Kind != catalog.KindMachine:
		case m == nil:
			delete(f.machines, r.ID)
		default:
			f.machines[r.ID] = m
		}
	}
	if !maps.Equal(f.machines, maps.Collect(st.Machines.All())) {
		t.Fatalf("follower has machines %v, view has %v", f.machines, maps.Collect(st.Machines.All()))
	}
}

// alter creates, changes or deletes the record with a given name.
func alter[T interface {
	proto.Message
	GetMeta() *argonv1.Meta
}](ctx context.Context, t *rapid.T, table catalog.Table[T], fresh T) {
	r, err := table.ByName(ctx, fresh.GetMeta().GetName())
	switch {
	case errors.Is(err, catalog.ErrNotFound):
		err = table.Create(ctx, fresh)
	case err == nil && rapid.Bool().Draw(t, "delete"):
		err = table.Delete(ctx, r)
	case err == nil:
		r.GetMeta().Labels = map[string]string{"draw": fmt.Sprint(rapid.Int().Draw(t, "label"))}
		err = table.Put(ctx, r)
	}
	if err != nil {
		t.Fatalf("alter %v: %v", fresh, err)
	}
}

// compact drops all history.
func compact(ctx context.Context, t fataler, cli *clientv3.Client) {
	t.Helper()
	// Write a key to create a new revision first, because etcd can compact at each revision only
	// once.
	res, err := cli.Put(ctx, "/elsewhere", "")
	if err == nil {
		_, err = cli.Compact(ctx, res.Header.Revision)
	}
	if err != nil {
		t.Fatalf("compact: %v", err)
	}
}

// The view recovers when etcd compacts the changes that the view missed during a network partition.
func TestViewMissesCompaction(t *testing.T) {
	etcd, cli := catalogtest.StartEtcd(t)
	s := create(t, cli)
	watching, err := catalog.Open(t.Context(), etcd.Client("view"))
	if err != nil {
		t.Fatal(err)
	}
	v := runView(t, watching)
	kept, gone := mustCreateMachine(t, s, "kept"), mustCreateMachine(t, s, "gone")
	before := synced(t, v)
	etcd.Cut("view")
	ctx := t.Context()
	if err := s.Machines.Delete(ctx, gone); err != nil {
		t.Fatal(err)
	}
	kept.Spec.Cpus = 7
	if err := s.Machines.Put(ctx, kept); err != nil {
		t.Fatal(err)
	}
	compact(ctx, t, cli)
	if got := v.State().Machines.Len(); got != 2 {
		t.Errorf("view has %d machines while partitioned, want 2", got)
	}
	etcd.Heal("view")
	equalsCatalog(ctx, t, s, v)
	if before.Machines.Len() != 2 || before.Machines.Get(kept.GetMeta().GetId()).GetSpec().GetCpus() == 7 {
		t.Error("an old state was modified")
	}
}

// The view keeps its state while etcd is down and resumes afterwards.
func TestViewSurvivesEtcd(t *testing.T) {
	etcd, cli := catalogtest.StartEtcd(t)
	s := create(t, cli)
	v := runView(t, s)
	mustCreateMachine(t, s, "before")
	old := synced(t, v)
	for i := range 3 {
		etcd.Stop()
		short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if err := v.Sync(short); !catalog.Unavailable(err) {
			t.Errorf("Sync without etcd: %v, want an Unavailable error", err)
		}
		cancel()
		if v.State() == nil || v.State().Machines.Len() != i+1 {
			t.Errorf("view lost its state: %v", v.State())
		}
		etcd.Start()
		mustCreateMachine(t, s, fmt.Sprint("after", i))
		equalsCatalog(t.Context(), t, s, v)
	}
	if v.State().Revision <= old.Revision {
		t.Error("view's revision did not advance")
	}
}

// A connection that stays open but delivers nothing, as after a power failure, does not keep the
// view from switching to another voter.
func TestViewLeavesSilentEtcd(t *testing.T) {
	etcd, cli := catalogtest.StartEtcd(t)
	s := create(t, cli)
	watching, err := catalog.Open(t.Context(), etcd.Client("one", "two"))
	if err != nil {
		t.Fatal(err)
	}
	v := runView(t, watching)
	synced(t, v)
	for _, name := range []string{"one", "two"} { // the watch is on one of them
		etcd.Freeze(name)
		m := mustCreateMachine(t, s, name)
		await(v, func(st *catalog.State) bool { return st.Machines.Get(m.GetMeta().GetId()) != nil })
		etcd.Thaw(name)
	}
}

// While all voters are silent, a new watch times out before any of them has confirmed it. The view
// must still find whichever voter returns.
func TestViewLeavesVoterThatNeverConfirmedItsWatch(t *testing.T) {
	for _, back := range []string{"one", "two"} {
		t.Run(back, func(t *testing.T) {
			t.Parallel()
			etcd, cli := catalogtest.StartEtcd(t)
			s := create(t, cli)
			watching, err := catalog.Open(t.Context(), etcd.Client("one", "two"))
			if err != nil {
				t.Fatal(err)
			}
			v := runView(t, watching)
			synced(t, v)
			etcd.Freeze("one")
			etcd.Freeze("two")
			for v.Behind() < 4*time.Second { // two idle timeouts end the watch, and a third ends the next
				time.Sleep(50 * time.Millisecond)
			}
			etcd.Thaw(back)
			m := mustCreateMachine(t, s, "m")
			await(v, func(st *catalog.State) bool { return st.Machines.Get(m.GetMeta().GetId()) != nil })
			etcd.Thaw("one")
			etcd.Thaw("two")
		})
	}
}

// A loop that calls Changed before State always sees the last change.
func TestChangedMissesNothing(t *testing.T) {
	s, _ := newStore(t)
	v := runView(t, s)
	const last = 200
	m := mustCreateMachine(t, s, "m")
	id := m.GetMeta().GetId()
	var wg sync.WaitGroup
	wg.Go(func() {
		for range last {
			m.Assignment.Epoch++
			if err := s.Machines.Put(t.Context(), m); err != nil {
				t.Error(err)
			}
		}
	})
	var revision int64
	await(v, func(st *catalog.State) bool {
		if st.Revision < revision {
			t.Errorf("the view went back from revision %d to %d", revision, st.Revision)
		}
		revision = st.Revision
		return st.Machines.Get(id).GetAssignment().GetEpoch() == last
	})
	wg.Wait()
}

// Events, tokens and unrelated keys do not trigger Changed, but the view's revision still advances.
func TestOnlyRecordsWakeLoops(t *testing.T) {
	s, cli := newStore(t)
	v := runView(t, s)
	before, ctx := synced(t, v), t.Context()
	changed := v.Changed()
	if err := s.Events.Append(ctx, &argonv1.Event{Reason: "x"}); err != nil {
		t.Fatal(err)
	}
	if err := s.Tokens.Create(ctx, &argonv1.Token{Id: "x"}); err != nil {
		t.Fatal(err)
	}
	res, err := cli.Put(ctx, "/election", "x")
	if err != nil {
		t.Fatal(err)
	}
	if err := v.WaitFor(ctx, res.Header.Revision); err != nil {
		t.Fatal(err)
	}
	if now := v.State(); now.Revision <= before.Revision {
		t.Errorf("the view is at revision %d, was at %d", now.Revision, before.Revision)
	}
	select {
	case <-changed:
		t.Error("Changed fired although no record changed")
	default:
	}
	mustCreateMachine(t, s, "m")
	<-changed
}

// WaitFor returns when its context is done, even if the view is not running.
func TestWaitEndsWithItsContext(t *testing.T) {
	s, _ := newStore(t)
	v := catalog.NewView(s, slog.New(slog.DiscardHandler))
	if v.State() != nil {
		t.Error("view has a state before its first read")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := v.WaitFor(ctx, 1); !errors.Is(err, context.Canceled) {
		t.Errorf("WaitFor = %v", err)
	}
}

// TestDamagedRecord checks that a record that cannot be decoded neither stops the view nor appears
// to be deleted.
func TestDamagedRecord(t *testing.T) {
	s, cli := newStore(t)
	v := runView(t, s)
	m := mustCreateMachine(t, s, "m")
	id := m.GetMeta().GetId()
	synced(t, v)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	damaged := []string{"state/machine/" + id, "state/usage/s", "state/lease/s", "state/server/s", "state/volume/v", "events/0000000000000001-x"}
	for _, key := range damaged {
		if _, err := cli.Put(ctx, "/argon/"+key, "\xff\xff\xff"); err != nil {
			t.Fatal(err)
		}
	}
	later := mustCreateMachine(t, s, "later")
	for name, view := range map[string]*catalog.View{"a running view": v, "a new view": runView(t, s)} {
		if err := view.Sync(ctx); err != nil {
			t.Fatalf("%s stopped at a damaged record: %v", name, err)
		}
		st := view.State()
		if !st.Machines.Has(later.GetMeta().GetId()) || !st.Machines.Has(id) || !st.Leases.Has("s") || !st.Servers.Has("s") || len(st.Damaged) != 5 {
			t.Errorf("%s lacks a record, or does not know the damaged ones: %v", name, st.Damaged)
		}
		if err := s.Txn().Put(st.Machines.Get(id)).Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			t.Errorf("%s: overwriting the damaged record: got %v, want a conflict", name, err)
		}
	}
	if !proto.Equal(v.State().Machines.Get(id), m) {
		t.Errorf("the view shows %v", v.State().Machines.Get(id))
	}
	if _, err := s.Machines.List(ctx); err == nil {
		t.Error("List skipped a damaged record")
	}
	if events, err := s.Events.List(ctx, 0, catalog.EventFilter{}); err != nil || len(events) != 1 {
		t.Errorf("the events are %v, %v", events, err)
	}
	for _, key := range damaged {
		if _, err := cli.Delete(ctx, "/argon/"+key); err != nil {
			t.Fatal(err)
		}
	}
	equalsCatalog(ctx, t, s, v)
	if st := v.State(); len(st.Damaged) > 0 {
		t.Errorf("deleted records are still damaged: %v", st.Damaged)
	}
}

// TestLargeCatalog loads a catalog that spans more than one page.
func TestLargeCatalog(t *testing.T) {
	s, _ := newStore(t)
	ctx := t.Context()
	const pages, atOnce = 4500, 60
	txn := s.Txn()
	for i := range pages {
		txn.Create(machine(fmt.Sprint("m", i)))
		if (i+1)%atOnce == 0 || i == pages-1 {
			if err := txn.Commit(ctx); err != nil {
				t.Fatal(err)
			}
			txn = s.Txn()
		}
	}
	v := runView(t, s)
	equalsCatalog(ctx, t, s, v)
	if got := v.State().Machines.Len(); got != pages {
		t.Errorf("the view has %d machines of %d", got, pages)
	}
}
