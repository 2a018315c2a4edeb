package catalog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func event(put bool, key, value string, revision int64) *clientv3.Event {
	t := clientv3.EventTypeDelete
	if put {
		t = clientv3.EventTypePut
	}
	return &clientv3.Event{Type: t, Kv: &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), ModRevision: revision}}
}

// A lagging watch receives changes in batches, and each batch's header carries etcd's latest
// revision. The view must ignore that header and use the revision of the last change that it
// applied.
func TestRevisionIsWhatWasApplied(t *testing.T) {
	v := NewView(NewStore(nil), slog.New(slog.DiscardHandler))
	st := stateAt(3)
	for _, tc := range []struct {
		what   string
		res    clientv3.WatchResponse
		want   int64
		leases int
	}{
		{"first batch", clientv3.WatchResponse{
			Header: &pb.ResponseHeader{Revision: 100},
			Events: []*clientv3.Event{event(true, leasePrefix+"a", "", 4), event(true, leasePrefix+"b", "", 5)},
		}, 5, 2},
		{"second batch", clientv3.WatchResponse{
			Header: &pb.ResponseHeader{Revision: 100}, Events: []*clientv3.Event{event(false, leasePrefix+"a", "", 9)},
		}, 9, 1},
		{"progress notification", clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: 100}}, 100, 1},
		{"notification from a lagging member", clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: 50}}, 100, 1},
	} {
		next, err := v.advance(st, tc.res)
		if err != nil || next.Revision != tc.want || next.Leases.Len() != tc.leases {
			t.Errorf("%s: revision %d with %d leases, %v; want %d with %d", tc.what, next.Revision, next.Leases.Len(), err, tc.want, tc.leases)
		}
		if v.State() != next {
			t.Errorf("%s was not published", tc.what)
		}
		st = next
	}
	if next, err := v.advance(st, clientv3.WatchResponse{Canceled: true, CompactRevision: 200}); err == nil || next != st {
		t.Error("advance accepted a cancelled watch")
	}
}

// The view rejects a catalog state whose revision is lower than that of a state that the view has
// already published. Such a state must come from a different etcd cluster.
func TestViewNeverGoesBack(t *testing.T) {
	v := NewView(NewStore(nil), slog.New(slog.DiscardHandler))
	if err := v.publish(stateAt(5), Changes{All: true}); err != nil {
		t.Fatal(err)
	}
	if err := v.publish(stateAt(4), Changes{All: true}); err == nil || v.State().Revision != 5 {
		t.Errorf("the view went back to %d: %v", v.State().Revision, err)
	}
}

// A published state does not change while it is being read.
func TestPublishedStateIsImmutable(t *testing.T) {
	record, err := proto.Marshal(&catalogv1.Machine{Meta: &argonv1.Meta{Id: "m"}})
	if err != nil {
		t.Fatal(err)
	}
	first := stateAt(1)
	second := first.Clone()
	if err := second.apply(true, &mvccpb.KeyValue{Key: []byte(statePrefix + "machine/m"), Value: record, ModRevision: 2}); err != nil {
		t.Fatal(err)
	}
	e := second.Clone()
	if err := e.apply(false, &mvccpb.KeyValue{Key: []byte(statePrefix + "machine/m")}); err != nil {
		t.Fatal(err)
	}
	if first.Machines.Len() != 0 || second.Machines.Len() != 1 || e.Machines.Len() != 0 {
		t.Errorf("machines: %v, then %v, then %v", first.Machines.Len(), second.Machines.Len(), e.Machines.Len())
	}
	if got := second.Machines.Get("m").GetMeta().GetRevision(); got != 2 {
		t.Errorf("record revision = %d, want that of its key", got)
	}
	if err := e.apply(true, &mvccpb.KeyValue{Key: []byte(statePrefix + "of-the-future/x"), Value: []byte("x")}); err != nil {
		t.Errorf("unknown kind: %v", err)
	}
	if err := e.apply(false, &mvccpb.KeyValue{Key: []byte(clusterKey)}); !errors.Is(err, ErrNoCluster) {
		t.Errorf("deleting the cluster record: %v, want ErrNoCluster", err)
	}
}

func TestTimeout(t *testing.T) {
	for failures, want := range map[int]time.Duration{1: watchIdleTimeout, 2: 2 * watchIdleTimeout, 4: minRequestTimeout, 1 << 40: minRequestTimeout} {
		if got := NewView(NewStore(nil), nil).pageTimeout(failures); got != want {
			t.Errorf("pageTimeout(%d) = %s, want %s", failures, got, want)
		}
	}
}

func TestTimeoutsGrowWithTheLease(t *testing.T) {
	for lease, want := range map[time.Duration]time.Duration{5 * time.Second: 2, time.Minute: 14, time.Hour: 20} {
		st := NewState()
		st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{Lease: durationpb.New(lease)}}
		if got := st.timeout(2 * time.Second); got != want*time.Second {
			t.Errorf("with a lease of %v, 2s becomes %v, want %ds", lease, got, want)
		}
	}
}

// Applying arbitrary etcd data may fail, but never panics or modifies an old state.
func FuzzApply(f *testing.F) {
	for _, key := range []string{"cluster", "server/a", "image/a", "volume/a", "machine/a", "volume-status/a", "lease/a", "checkpoint/a", "x", "", "machine", "machine//"} {
		f.Add(statePrefix+key, []byte("\x0a\x02\x0a\x00"), true)
		f.Add(statePrefix+key, []byte{}, false)
		f.Add(statePrefix+key, []byte("\xff"), true)
	}
	f.Fuzz(func(t *testing.T, key string, value []byte, put bool) {
		old := stateAt(1)
		e := old.Clone()
		err := e.apply(put, &mvccpb.KeyValue{Key: []byte(key), Value: value, ModRevision: 2})
		size := func(st *State) int {
			return st.Servers.Len() + st.Images.Len() + st.Volumes.Len() + st.Machines.Len() + st.VolumeStatus.Len() + st.Leases.Len() + st.Checkpoints.Len()
		}
		if size(old) != 0 || old.Cluster != nil {
			t.Error("old state was modified")
		}
		if (err != nil || !put) && size(e) != 0 {
			t.Errorf("state has a record after a delete or error: %v", err)
		}
	})
}

func stateAt(revision int64) *State {
	st := NewState()
	st.Revision = revision
	return st
}

// newStoreAt returns a store whose event clock is controlled by the test.
func newStoreAt(t *testing.T, now time.Time) (*Store, *time.Time) {
	t.Helper()
	s, err := Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "c"})
	if err != nil {
		t.Fatal(err)
	}
	s.Events.now = func() time.Time { return now }
	return s, &now
}

func reasons(list []*argonv1.Event) []string {
	var all []string
	for _, ev := range list {
		all = append(all, ev.GetReason())
	}
	return all
}

func TestListEvents(t *testing.T) {
	now := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	s, _ := newStoreAt(t, now)
	ctx := t.Context()
	for _, ev := range []struct {
		reason, kind, name string
		age                time.Duration
	}{
		{"a-ancient", "machine", "a", 5 * 24 * time.Hour},
		{"b-yesterday", "machine", "b", 30 * time.Hour},
		{"a-morning", "machine", "a", 3 * time.Hour},
		{"vol-morning", "volume", "a", 2 * time.Hour},
		{"a-just-now", "machine", "a", time.Minute},
		{"b-just-now", "machine", "b", time.Second},
	} {
		if err := s.Events.Append(ctx, &argonv1.Event{
			Kind: ev.kind, SubjectName: ev.name, Reason: ev.reason, Time: timestamppb.New(now.Add(-ev.age)),
		}); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		limit      int
		since      time.Duration
		kind, name string
		want       []string
	}{
		{0, 0, "", "", []string{"a-ancient", "b-yesterday", "a-morning", "vol-morning", "a-just-now", "b-just-now"}},
		{1, 0, "", "", []string{"b-just-now"}},
		{3, 0, "", "", []string{"vol-morning", "a-just-now", "b-just-now"}},
		{1, 0, "machine", "a", []string{"a-just-now"}},
		{2, 0, "machine", "a", []string{"a-morning", "a-just-now"}},
		{9, 0, "machine", "a", []string{"a-ancient", "a-morning", "a-just-now"}},
		{0, 0, "", "a", []string{"a-ancient", "a-morning", "vol-morning", "a-just-now"}},
		{0, 48 * time.Hour, "machine", "", []string{"b-yesterday", "a-morning", "a-just-now", "b-just-now"}},
		{0, 10 * time.Second, "", "", []string{"b-just-now"}},
		{0, -time.Hour, "", "", nil},
		{0, 0, "server", "", nil},
	} {
		var since time.Time
		if tc.since != 0 {
			since = now.Add(-tc.since)
		}
		list, err := s.Events.List(ctx, tc.limit, EventFilter{Since: since, Kind: tc.kind, Name: tc.name})
		if err != nil || !slices.Equal(reasons(list), tc.want) {
			t.Errorf("List(%d, %s, %q, %q) = %v, %v, want %v", tc.limit, tc.since, tc.kind, tc.name, reasons(list), err, tc.want)
		}
	}
}

// An event must match every field of a filter.
func TestEventFilter(t *testing.T) {
	at := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	ev := &argonv1.Event{Time: timestamppb.New(at), Kind: "machine", SubjectName: "web", SubjectId: "m", ServerId: "s1"}
	for _, tc := range []struct {
		of   EventFilter
		want bool
	}{
		{EventFilter{}, true},
		{EventFilter{Kind: "machine", Name: "web", ServerID: "s1", Since: at, Until: at}, true},
		{EventFilter{Kind: "volume"}, false},
		{EventFilter{Name: "db"}, false},
		{EventFilter{ServerID: "s2"}, false},
		{EventFilter{ServerID: "m"}, true}, // matches the event's subject
		{EventFilter{Since: at.Add(1)}, false},
		{EventFilter{Until: at.Add(-1)}, false},
	} {
		if got := tc.of.matches(ev); got != tc.want {
			t.Errorf("%+v: %v", tc.of, got)
		}
	}
}

func TestEventsAreTrimmed(t *testing.T) {
	start := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	s, _ := newStoreAt(t, start)
	ctx := t.Context()
	add := func(n int) {
		for i := range n {
			if err := s.Events.Append(ctx, &argonv1.Event{Reason: fmt.Sprint(i)}); err != nil {
				t.Fatal(err)
			}
		}
	}
	list := func() []string {
		list, err := s.Events.List(ctx, 0, EventFilter{})
		if err != nil {
			t.Fatal(err)
		}
		return reasons(list)
	}
	add(10)
	if err := s.Events.trim(ctx, 10); err != nil || len(list()) != 10 {
		t.Errorf("after a no-op trim: %v, %v", list(), err)
	}
	if err := s.Events.trim(ctx, 3); err != nil || !slices.Equal(list(), []string{"7", "8", "9"}) {
		t.Errorf("the newest three are %v, %v", list(), err)
	}
}

// A server's clock runs far ahead and is then corrected. No event is lost, and events stay in write
// order.
func TestEventsSurviveClocks(t *testing.T) {
	start := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	s, now := newStoreAt(t, start)
	var want []string
	for i, ahead := range []time.Duration{0, 40 * 24 * time.Hour, 2 * time.Hour, 0, -time.Hour} {
		*now = start.Add(ahead)
		for range trimEvery {
			want = append(want, fmt.Sprint(i))
			if err := s.Events.Append(t.Context(), &argonv1.Event{Reason: fmt.Sprint(i)}); err != nil {
				t.Fatal(err)
			}
		}
	}
	list, err := s.Events.List(t.Context(), 0, EventFilter{})
	if got := reasons(list); err != nil || !slices.Equal(got, want) {
		t.Errorf("the history is %v, %v", got, err)
	}
	list, err = s.Events.List(t.Context(), 1, EventFilter{})
	if got := reasons(list); err != nil || !slices.Equal(got, []string{"4"}) {
		t.Errorf("latest event = %v, %v; want the one written after the clock went back", got, err)
	}
}

// Each event is delivered once and in order, even when the watch breaks and history is compacted.
func TestWatchMissesNothing(t *testing.T) {
	etcd, cli := catalogtest.StartEtcd(t)
	s, err := Create(t.Context(), cli, &argonv1.Cluster{Id: "c"})
	if err != nil {
		t.Fatal(err)
	}
	watching := NewStore(etcd.Client("watch"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	add := func(reason string) {
		// The clock goes backwards, but events stay in write order.
		s.Events.now = func() time.Time { return time.Now().Add(-time.Duration(len(reason)) * time.Hour) }
		if err := s.Events.Append(ctx, &argonv1.Event{Kind: "machine", SubjectName: "a", Reason: reason}); err != nil {
			t.Fatal(err)
		}
	}
	add("old")
	add("last")
	told := make(chan string)
	ended := make(chan error, 1)
	go func() {
		ended <- watching.Events.Watch(ctx, 1, EventFilter{Kind: "machine", Name: "a"}, nil, func(ev *argonv1.Event) error {
			told <- ev.GetReason()
			return nil
		})
	}()
	expect := func(want ...string) {
		t.Helper()
		for _, w := range want {
			if got := <-told; got != w {
				t.Fatalf("got event %s, want %s", got, w)
			}
		}
	}
	expect("last")
	for i := range 3 {
		add(fmt.Sprint("seen", i))
		expect(fmt.Sprint("seen", i))
		etcd.Cut("watch")
		add(fmt.Sprint("missed-longer", i))
		add(fmt.Sprint("missed", i))
		if err := s.Events.Append(ctx, &argonv1.Event{Kind: "machine", SubjectName: "b", Reason: "not for us"}); err != nil {
			t.Fatal(err)
		}
		catalogtest.Compact(t, cli)
		add(fmt.Sprint("after", i))
		etcd.Heal("watch")
		expect(fmt.Sprint("missed-longer", i), fmt.Sprint("missed", i), fmt.Sprint("after", i))
	}
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("Watch ended with %v", err)
	}
}

func TestWatchReturnsCallbackError(t *testing.T) {
	s, _ := newStoreAt(t, time.Now())
	full := errors.New("full")
	if err := s.Events.Append(t.Context(), &argonv1.Event{}); err != nil {
		t.Fatal(err)
	}
	if err := s.Events.Watch(t.Context(), 1, EventFilter{}, nil, func(*argonv1.Event) error { return full }); !errors.Is(err, full) {
		t.Errorf("Watch = %v, want the callback's error", err)
	}
	if err := s.Events.Append(t.Context(), &argonv1.Event{}); err != nil {
		t.Fatal(err)
	}
	first := true
	err := s.Events.Watch(t.Context(), 1, EventFilter{}, nil, func(*argonv1.Event) error {
		if first {
			first = false
			return s.Events.Append(t.Context(), &argonv1.Event{})
		}
		return full
	})
	if !errors.Is(err, full) {
		t.Errorf("Watch = %v, want the callback's error for a new event", err)
	}
}

// A failed watch causes a full reload only if the watch cannot be resumed. Reloading after every
// etcd leader election would put load on the voters just when servers urgently need to renew their
// leases.
func TestReloadAfterWatchFailure(t *testing.T) {
	for name, tt := range map[string]struct {
		last   clientv3.WatchResponse
		reload bool
	}{
		"the voter ends the watch":   {clientv3.WatchResponse{Canceled: true}, false},
		"the history was compacted":  {clientv3.WatchResponse{Canceled: true, CompactRevision: 7}, true},
		"a record cannot be decoded": {clientv3.WatchResponse{}, true},
	} {
		v := &View{state: NewState(), resumeAttempts: resumeAttemptsAfter(tt.last)}
		if anew := v.resumableState() == nil; anew != tt.reload {
			t.Errorf("%s: catalog is reloaded: %v", name, anew)
		}
	}
}
