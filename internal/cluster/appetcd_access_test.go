package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

func (w *testCluster) joinConfined(voter *testServer) *testServer {
	w.t.Helper()
	s := w.server()
	if err := s.joinWith(voter.token(time.Hour), "confined", argonv1.Role_ROLE_COMPUTE); err != nil {
		w.t.Fatal(err)
	}
	s.up()
	s.settle()
	return s
}

// appClient returns the etcd client that an instance of the app would use on this server.
func (s *testServer) appClient(appID string) *clientv3.Client {
	s.w.t.Helper()
	p, err := appetcd.Open(s.w.t.Context(), s.appEtcd(), appID)
	if err != nil {
		s.w.t.Fatal(err)
	}
	c := p.Space("keys").Client(context.Background())
	s.w.t.Cleanup(func() { _ = c.Close() })
	return c
}

func errorOf[T any](_ T, err error) error { return err }

func TestConfinedServerReachesOnlyItsApps(t *testing.T) {
	t.Parallel()
	w, ctx := newTestCluster(t), t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	voter := w.first()
	confined := w.joinConfined(voter)
	store := voter.member.Store()
	for id, on := range map[string]*testServer{"own": confined, "foreign": voter} {
		must(store.Apps.Create(ctx, &catalogv1.App{Meta: &argonv1.Meta{Id: id, Name: id}}))
		must(store.Machines.Create(ctx, &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id + "-1", Name: id + "-1"}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{AppId: id, App: id},
			Assignment: &catalogv1.Assignment{ServerId: on.member.ID()},
		}))
	}
	raw := confined.appEtcd() // The first use starts the app etcd.
	foreign := voter.appClient("foreign")
	must(errorOf(foreign.Put(ctx, "k", "secret")))
	must(errorOf(foreign.Grant(ctx, 600)))
	all, err := voter.appEtcd().Leases(ctx)
	must(err)
	foreignLease := all.Leases[0].ID

	own := confined.appClient("own")
	lease, err := own.Grant(ctx, 600)
	must(err)
	put, err := own.Put(ctx, "k", "1", clientv3.WithLease(lease.ID))
	must(err)
	must(errorOf(own.KeepAliveOnce(ctx, lease.ID)))
	must(errorOf(own.Get(ctx, "", clientv3.WithPrefix())))
	if res := <-own.Watch(ctx, "k", clientv3.WithRev(put.Header.Revision)); len(res.Events) != 1 {
		t.Errorf("watch of an assigned app: %v", res.Err())
	}
	if seen, err := raw.Leases(ctx); err != nil || len(seen.Leases) != 1 {
		t.Errorf("listed leases %v, %v; want only the app's own", seen, err)
	}

	const ownKey, foreignKey = "data/own/keys/k", "data/foreign/keys/k"
	watch := func(key string, rev int64) (etcdserverpb.Watch_WatchClient, error) {
		stream, err := etcdserverpb.NewWatchClient(raw.ActiveConnection()).Watch(ctx)
		must(err)
		create := &etcdserverpb.WatchCreateRequest{Key: []byte(key), StartRevision: rev}
		must(stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}}))
		return stream, errorOf(stream.Recv())
	}
	txn := func(ops ...clientv3.Op) error { return errorOf(raw.Txn(ctx).Then(ops...).Commit()) }
	rangeStream, err := etcdserverpb.NewKVClient(raw.ActiveConnection()).RangeStream(ctx, &etcdserverpb.RangeRequest{Key: []byte(foreignKey)})
	must(err)
	snapshot, err := etcdserverpb.NewMaintenanceClient(raw.ActiveConnection()).Snapshot(ctx, &etcdserverpb.SnapshotRequest{})
	must(err)
	for name, err := range map[string]error{
		"get":                      errorOf(raw.Get(ctx, foreignKey)),
		"get from own key on":      errorOf(raw.Get(ctx, ownKey, clientv3.WithFromKey())),
		"get past own data":        errorOf(raw.Get(ctx, ownKey, clientv3.WithRange("data/z"))),
		"get a longer ID":          errorOf(raw.Get(ctx, "data/own", clientv3.WithPrefix())),
		"list apps":                errorOf(raw.Get(ctx, "app/own", clientv3.WithRange("q"))),
		"stream a range":           errorOf(rangeStream.Recv()),
		"watch":                    errorOf(watch(foreignKey, 1)),
		"compare":                  errorOf(raw.Txn(ctx).If(clientv3.Compare(clientv3.Value(foreignKey), ">", "s")).Commit()),
		"nested else":              txn(clientv3.OpTxn(nil, nil, []clientv3.Op{clientv3.OpGet(foreignKey)})),
		"put":                      errorOf(raw.Put(ctx, foreignKey, "x")),
		"delete":                   errorOf(raw.Delete(ctx, foreignKey)),
		"lift own quota":           errorOf(raw.Delete(ctx, "full/own")),
		"block all apps":           errorOf(raw.Put(ctx, appetcd.FullKey, "")),
		"take a foreign number":    txn(clientv3.OpPut("app/own", "1"), clientv3.OpPut("apps", "1")),
		"register an app":          errorOf(appetcd.Open(ctx, raw, "new")),
		"attach a foreign lease":   errorOf(raw.Put(ctx, ownKey, "x", clientv3.WithLease(foreignLease))),
		"grant outside own number": errorOf(raw.Grant(ctx, 60)),
		"inspect a lease":          errorOf(raw.TimeToLive(ctx, foreignLease)),
		"renew a lease":            errorOf(raw.KeepAliveOnce(ctx, foreignLease)),
		"revoke a lease":           errorOf(raw.Revoke(ctx, foreignLease)),
		"list members":             errorOf(raw.MemberList(ctx)),
		"snapshot":                 errorOf(snapshot.Recv()),
		"compact":                  errorOf(raw.Compact(ctx, 1)),
	} {
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s: got %v, want PermissionDenied", name, err)
		}
	}

	stream, err := watch(ownKey, 0)
	must(err)
	must(errorOf(store.Machines.Update(ctx, "own-1", func(m *catalogv1.Machine) error { m.Assignment.ServerId = voter.member.ID(); return nil })))
	must(voter.view.Sync(ctx))
	must(errorOf(voter.appClient("own").Put(ctx, "k", "2")))
	if res, err := stream.Recv(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("watch after the app has left the server: got %v, %v; want PermissionDenied", res, err)
	}
}

func TestVoterLimitsRequestCost(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	voter := newTestCluster(t).first()
	c := voter.lastingAppClient("p")
	var each, rewrites []clientv3.Op
	for i := range 6 {
		key := fmt.Sprint("big/", i)
		if _, err := c.Put(ctx, key, strings.Repeat("x", 1<<20)); err != nil {
			t.Fatal(err)
		}
		each = append(each, clientv3.OpGet(key))
		rewrites = append(rewrites, clientv3.OpPut(key, "", clientv3.WithIgnoreValue()))
	}
	for keys := range slices.Chunk(rand.Perm(appetcd.MaxDeletedKeys+1), 100) {
		var puts []clientv3.Op
		for _, n := range keys {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("many/", n), ""))
		}
		if _, err := c.Txn(ctx).Then(puts...).Commit(); err != nil {
			t.Fatal(err)
		}
	}
	repeat := func(n int, op clientv3.Op) (ops []clientv3.Op) {
		for range n {
			ops = append(ops, op)
		}
		return ops
	}
	scan := func(options ...clientv3.OpOption) []clientv3.Op {
		return []clientv3.Op{clientv3.OpGet("big/", append(options, clientv3.WithPrefix())...)}
	}
	compareAll := []clientv3.Cmp{clientv3.Compare(clientv3.Value("big/"), "!=", "").WithPrefix()}
	tooLarge := status.Convert(appetcd.ErrResponseTooLarge).Message()
	for _, tt := range []struct {
		name    string
		ops     []clientv3.Op
		wantErr string
	}{
		{"three values", each[:3], ""},
		{"range with a limit", scan(clientv3.WithLimit(3)), ""},
		{"keys only", scan(clientv3.WithKeysOnly()), ""},
		{"count only", scan(clientv3.WithCountOnly()), ""},
		{"six values", each, tooLarge},
		{"six values written again", rewrites, tooLarge},
		{"whole range", scan(), tooLarge},
		{"sorted range with a limit", scan(clientv3.WithFirstCreate()...), tooLarge},
		{"nested", []clientv3.Op{clientv3.OpTxn(nil, scan(), nil)}, tooLarge},
		{"comparison of a range", []clientv3.Op{clientv3.OpTxn(compareAll, nil, nil)}, tooLarge},
		{"delete with previous values", []clientv3.Op{clientv3.OpDelete("big/", clientv3.WithPrefix(), clientv3.WithPrevKV())}, tooLarge},
		{"reread own write", append([]clientv3.Op{clientv3.OpPut("new", "x")}, repeat(32, clientv3.OpGet("new"))...), "reads a key more than"},
		{"repeated count", repeat(5, scan(clientv3.WithCountOnly())[0]), "reads a key more than"},
		{"repeated deletion", repeat(5, clientv3.OpDelete("none/", clientv3.WithPrefix())), "reads a key more than"},
		{"repeated comparison", repeat(5, clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("big/1"), ">", 0)}, nil, nil)), "reads a key more than"},
		{"deletion of many keys", []clientv3.Op{clientv3.OpDelete("many/", clientv3.WithPrefix())}, "deletes more than"},
		{"deletion of fewer keys", []clientv3.Op{clientv3.OpDelete("many/1", clientv3.WithPrefix())}, ""},
		{"many operations", repeat(600, clientv3.OpDelete("none")), "more than 512"},
	} {
		_, err := c.Txn(ctx).Then(tt.ops...).Commit()
		if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: got error %v, want %q", tt.name, err, tt.wantErr)
		}
	}
	if _, err := c.Get(ctx, "big/", clientv3.WithPrefix()); !errors.Is(err, appetcd.ErrResponseTooLarge) {
		t.Errorf("range outside a transaction: got %v", err)
	}
	for limit, want := range map[int64]error{3: nil, 0: appetcd.ErrResponseTooLarge, -1: appetcd.ErrResponseTooLarge} {
		request := &etcdserverpb.RangeRequest{Key: []byte("data/p/keys/big/"), RangeEnd: []byte("data/p/keys/big0"), Limit: limit}
		stream, err := etcdserverpb.NewKVClient(voter.appEtcd().ActiveConnection()).RangeStream(ctx, request)
		if err == nil {
			_, err = stream.Recv()
		}
		if !errors.Is(err, want) {
			t.Errorf("streamed range with limit %d: got %v, want %v", limit, err, want)
		}
	}
	for path, want := range map[string]string{"/kv/?prefix": `"more":true`, "/kv/?prefix&watch": `"key":"big/5"`} {
		if !voter.socketResponseContains("p", path, want) {
			t.Errorf("GET %s did not read in pages: no %s in the response", path, want)
		}
	}
}

// pendingEvents returns the number of events that the etcd members of this process have neither sent nor discarded.
func pendingEvents(t *testing.T) float64 {
	families, err := prometheus.DefaultGatherer.Gather()
	for _, f := range families {
		if f.GetName() == "etcd_debugging_mvcc_pending_events_total" {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("etcd does not report its pending events: %v", err)
	return 0
}

// The test is not parallel, because all members in the process share the metric.
func TestCanceledWatchesLeaveNoEvents(t *testing.T) {
	ctx, voter := t.Context(), newTestCluster(t).first()
	put, err := voter.appEtcd().Put(ctx, "hot", strings.Repeat("x", 256<<10))
	if err != nil {
		t.Fatal(err)
	}
	stream, err := etcdserverpb.NewWatchClient(voter.appEtcd().ActiveConnection()).Watch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	// await sends n requests, and receives responses until n of them have matched.
	await := func(n int, request func(i int) *etcdserverpb.WatchRequest, matches func(*etcdserverpb.WatchResponse) bool) {
		for i := range n {
			if err := stream.Send(request(i)); err != nil {
				t.Fatal(err)
			}
		}
		for n > 0 {
			if res, err := stream.Recv(); err != nil {
				t.Fatal(err)
			} else if matches(res) {
				n--
			}
		}
	}
	const watches, rounds = 100, 12 // etcd must also forget some of them.
	before := pendingEvents(t)
	for round := range rounds {
		id := func(i int) int64 { return int64(1 + round*watches + i) }
		await(watches, func(i int) *etcdserverpb.WatchRequest {
			create := &etcdserverpb.WatchCreateRequest{Key: []byte("hot"), StartRevision: put.Header.Revision, WatchId: id(i)}
			return &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}}
		}, (*etcdserverpb.WatchResponse).GetCreated)
		if _, err := stream.Recv(); err != nil { // The other events are queued behind this one.
			t.Fatal(err)
		}
		await(watches, func(i int) *etcdserverpb.WatchRequest {
			cancel := &etcdserverpb.WatchCancelRequest{WatchId: id(i)}
			return &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CancelRequest{CancelRequest: cancel}}
		}, (*etcdserverpb.WatchResponse).GetCanceled)
	}
	for deadline := time.Now().Add(timeout); pendingEvents(t) > before; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("etcd keeps %.0f events of canceled watches", pendingEvents(t)-before)
		}
	}
}

// lastingAppClient also creates the app's record, because the keys and leases of an app without one are garbage-collected.
func (s *testServer) lastingAppClient(appID string) *clientv3.Client {
	s.w.t.Helper()
	if err := s.member.Store().Apps.Create(s.w.t.Context(), &catalogv1.App{Meta: &argonv1.Meta{Id: appID, Name: appID}}); err != nil {
		s.w.t.Fatal(err)
	}
	return s.appClient(appID)
}

func TestVoterLimitsTheKeysOfALease(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), newTestCluster(t).first().lastingAppClient("p")
	lease, err := c.Grant(ctx, 3600)
	if err != nil {
		t.Fatal(err)
	}
	for i := range appetcd.MaxResponseBytes >> 20 {
		if res, err := c.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()); err != nil || len(res.Keys) != i {
			t.Fatalf("list %d keys: %v", i, err)
		}
		if _, err := c.Put(ctx, fmt.Sprint(i, strings.Repeat("k", 1<<20)), "", clientv3.WithLease(lease.ID)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()); !errors.Is(err, appetcd.ErrResponseTooLarge) {
		t.Errorf("list more keys than a response may have: %v", err)
	}
}

func TestLargeRequestsAreSpacedInTheRaftLog(t *testing.T) {
	t.Parallel()
	voter := newTestCluster(t).first()
	c := voter.appClient("p")
	before, err := etcdserverpb.NewMaintenanceClient(voter.appEtcd().ActiveConnection()).Status(t.Context(), &etcdserverpb.StatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	// The transaction's Else branch is never executed, so its large value does not count against
	// any quota. The Raft log still stores the value.
	const size = 1 << 20
	if _, err := c.Txn(t.Context()).Else(clientv3.OpPut("k", strings.Repeat("x", size))).Commit(); err != nil {
		t.Fatal(err)
	}
	after, err := etcdserverpb.NewMaintenanceClient(voter.appEtcd().ActiveConnection()).Status(t.Context(), &etcdserverpb.StatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	entries := after.GetRaftIndex() - before.GetRaftIndex()
	if held := etcd.CatchUpEntries * size / entries; held > 128<<20 {
		t.Errorf("a request of 1 MiB took %d entries, so the log in memory can grow to %d MiB", entries, held>>20)
	}
}

// socketResponseContains makes a GET request to an instance's services socket, and reports whether
// a line of the response contains want.
func (s *testServer) socketResponseContains(appID, path, want string) bool {
	t := s.w.t
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	etcd := s.appEtcd()
	c := &services.Server{
		AppEtcd: func(context.Context) (*clientv3.Client, error) { return etcd, nil },
		Lease:   func() time.Duration { return time.Second }, Log: s.options.Log,
	}
	serving.Go(func() { _ = c.Serve(ctx, ln, services.Instance{AppID: appID}) })
	res, err := (&http.Client{Timeout: timeout}).Get("http://" + ln.Addr().String() + path)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	for body := bufio.NewReader(res.Body); ; {
		if line, err := body.ReadString('\n'); err != nil || strings.Contains(line, want) {
			return strings.Contains(line, want)
		}
	}
}
