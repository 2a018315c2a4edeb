package services_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func names(kvs []string) []string { slices.Sort(kvs); return kvs }

func keysOf(t *testing.T, cli *clientv3.Client, key string, options ...clientv3.OpOption) []string {
	t.Helper()
	res, err := cli.Get(t.Context(), key, options...)
	if err != nil {
		t.Fatal(err)
	}
	found := []string{}
	for _, kv := range res.Kvs {
		found = append(found, string(kv.Key))
	}
	return names(found)
}

// TestEtcdClient checks that a stock client can use every kind of request as on a dedicated etcd,
// and sees only its app's keys.
func TestEtcdClient(t *testing.T) {
	etcd := catalogtest.Start(t)
	cli, other := serve(t, etcd, "p", 1).etcd(), serve(t, etcd, "p2", 1).etcd()
	ctx := t.Context()
	for _, key := range []string{"a", "a/1", "b", "\x00", "\xff\xff"} {
		if _, err := cli.Put(ctx, key, key); err != nil {
			t.Fatal(err)
		}
		if _, err := other.Put(ctx, key, "not mine"); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		what, key string
		options   []clientv3.OpOption
		want      []string
	}{
		{"one", "a", nil, []string{"a"}},
		{"prefix", "a", []clientv3.OpOption{clientv3.WithPrefix()}, []string{"a", "a/1"}},
		{"from key", "b", []clientv3.OpOption{clientv3.WithFromKey()}, []string{"b", "\xff\xff"}},
		{"all", "", []clientv3.OpOption{clientv3.WithPrefix()}, []string{"\x00", "a", "a/1", "b", "\xff\xff"}},
		{"range", "a", []clientv3.OpOption{clientv3.WithRange("b")}, []string{"a", "a/1"}},
	} {
		if got := keysOf(t, cli, tc.key, tc.options...); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %q, want %q", tc.what, got, tc.want)
		}
	}
	if _, err := cli.Get(ctx, ""); !errors.Is(err, rpctypes.ErrEmptyKey) {
		t.Errorf("empty key: got %v, want ErrEmptyKey", err)
	}
	res, err := cli.Txn(ctx).If(clientv3.Compare(clientv3.Value("a"), "=", "a"), clientv3.Compare(clientv3.LeaseValue("a"), "=", 0)).
		Then(clientv3.OpPut("a", "2", clientv3.WithPrevKV()), clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpGet("b"), clientv3.OpDelete("a/", clientv3.WithPrefix(), clientv3.WithPrevKV())}, nil)).
		Commit()
	if err != nil || !res.Succeeded {
		t.Fatal(res, err)
	}
	inner := res.Responses[1].GetResponseTxn()
	if got := string(res.Responses[0].GetResponsePut().PrevKv.Key) + string(inner.Responses[0].GetResponseRange().Kvs[0].Key) + string(inner.Responses[1].GetResponseDeleteRange().PrevKvs[0].Key); got != "aba/1" {
		t.Errorf("transaction returned keys %q", got)
	}
	if _, err := cli.Compact(ctx, res.Header.Revision); err != nil {
		t.Error(err)
	}
	if _, err := other.Get(ctx, "a", clientv3.WithRev(res.Header.Revision-1)); err != nil {
		t.Errorf("read of an old revision after another app compacted: %v", err)
	}
	if _, err := cli.Delete(ctx, "", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	if got := keysOf(t, other, "", clientv3.WithPrefix()); len(got) != 5 {
		t.Errorf("keys after another app deleted all of its own: %q", got)
	}
	if members, err := cli.MemberList(ctx); err != nil || len(members.Members) != 1 {
		t.Error(members, err)
	}
	if _, err := cli.MemberRemove(ctx, 1); err == nil {
		t.Error("an app removed an etcd member")
	}
	if _, err := cli.Status(ctx, cli.Endpoints()[0]); err != nil {
		t.Error(err)
	}
}

func TestWatch(t *testing.T) {
	etcd := catalogtest.Start(t)
	cli, other := serve(t, etcd, "p", 1).etcd(), serve(t, etcd, "p2", 1).etcd()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	first, err := cli.Put(ctx, "a", "1")
	if err != nil {
		t.Fatal(err)
	}
	watch := cli.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision), clientv3.WithPrevKV())
	for _, do := range []func() error{
		func() error { _, err := other.Put(ctx, "x", "1"); return err },
		func() error { _, err := cli.Put(ctx, "b", "1"); return err },
		func() error { _, err := cli.Delete(ctx, "a"); return err },
	} {
		if err := do(); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	for len(got) < 3 {
		for _, e := range (<-watch).Events {
			got = append(got, e.Type.String()+" "+string(e.Kv.Key))
			if e.Type == clientv3.EventTypeDelete && string(e.PrevKv.Key) != "a" {
				t.Errorf("delete event has previous key %s, want a", e.PrevKv.Key)
			}
		}
	}
	if want := []string{"PUT a", "PUT b", "DELETE a"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// TestLeases checks that an app sees its own leases and cannot refer to another app's.
func TestLeases(t *testing.T) {
	etcd := catalogtest.Start(t)
	cli, other := serve(t, etcd, "p", 1).etcd(), serve(t, etcd, "p2", 1).etcd()
	ctx := t.Context()
	lease, err := cli.Grant(ctx, 60)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cli.Put(ctx, "a", "1", clientv3.WithLease(lease.ID)); err != nil {
		t.Fatal(err)
	}
	if _, err := other.Put(ctx, "a", "1", clientv3.WithLease(lease.ID)); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Errorf("put with another app's lease: got %v, want ErrLeaseNotFound", err)
	}
	if _, err := other.Revoke(ctx, lease.ID); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Errorf("revoke another app's lease: got %v, want ErrLeaseNotFound", err)
	}
	if _, err := other.KeepAliveOnce(ctx, lease.ID); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Errorf("renew another app's lease: got %v, want ErrLeaseNotFound", err)
	}
	all, err := etcd.Leases(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, outside := range all.Leases {
		if _, err := other.Revoke(ctx, outside.ID); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			t.Errorf("revoke another app's lease by its backend ID: got %v, want ErrLeaseNotFound", err)
		}
	}
	if res, err := cli.Txn(ctx).If(clientv3.Compare(clientv3.LeaseValue("a"), "=", lease.ID)).Commit(); err != nil || !res.Succeeded {
		t.Errorf("compare a key's lease: %v, %v", res, err)
	}
	left, err := cli.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	if err != nil || left.ID != lease.ID || len(left.Keys) != 1 || string(left.Keys[0]) != "a" {
		t.Errorf("%v, %v", left, err)
	}
	seen, err := cli.Leases(ctx)
	if err != nil || !slices.ContainsFunc(seen.Leases, func(l clientv3.LeaseStatus) bool { return l.ID == lease.ID }) {
		t.Errorf("leases: %v, %v", seen, err)
	}
	if _, err := cli.KeepAliveOnce(ctx, lease.ID); err != nil {
		t.Error(err)
	}
	if _, err := cli.Revoke(ctx, lease.ID); err != nil {
		t.Error(err)
	}
	if got := keysOf(t, cli, "a"); len(got) > 0 {
		t.Errorf("keys remain after their lease was revoked: %q", got)
	}
	if got := keysOf(t, other, "a"); len(got) > 0 {
		t.Errorf("%q", got)
	}
}

// TestConcurrencyPackage tests etcd's concurrency recipes and its lock and election services.
func TestConcurrencyPackage(t *testing.T) {
	etcd := catalogtest.Start(t)
	var all sync.WaitGroup
	inside := make(chan struct{}, 1)
	for i := range 3 {
		cli := serve(t, etcd, "p", i).etcd()
		all.Go(func() {
			session, err := concurrency.NewSession(cli)
			if err != nil {
				t.Error(err)
				return
			}
			defer session.Close()
			lock := concurrency.NewMutex(session, "lock")
			for range 5 {
				if err := lock.Lock(t.Context()); err != nil {
					t.Error(err)
					return
				}
				select {
				case inside <- struct{}{}:
				default:
					t.Error("two instances hold the lock")
				}
				<-inside
				if err := lock.Unlock(t.Context()); err != nil {
					t.Error(err)
				}
			}
			election := concurrency.NewElection(session, "lead")
			if err := election.Campaign(t.Context(), "me"); err != nil {
				t.Error(err)
			}
			if err := election.Resign(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()

	cli := serve(t, etcd, "p", 1).etcd()
	lease, err := cli.Grant(t.Context(), 60)
	if err != nil {
		t.Fatal(err)
	}
	locks := v3lockpb.NewLockClient(cli.ActiveConnection())
	held, err := locks.Lock(t.Context(), &v3lockpb.LockRequest{Name: []byte("x"), Lease: int64(lease.ID)})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := locks.Unlock(t.Context(), &v3lockpb.UnlockRequest{Key: held.Key}); err != nil {
		t.Error(err)
	}
	won, err := v3electionpb.NewElectionClient(cli.ActiveConnection()).
		Campaign(t.Context(), &v3electionpb.CampaignRequest{Name: []byte("y"), Lease: int64(lease.ID), Value: []byte("me")})
	if err != nil || string(won.Leader.Name) != "y" {
		t.Error(won, err)
	}
}

// TestJSON tests etcd's JSON gateway for clients without gRPC.
func TestJSON(t *testing.T) {
	s := serve(t, catalogtest.Start(t), "p", 1)
	for _, tc := range []struct{ method, path, body, want string }{
		{"GET", "/version", "", `"etcdcluster":"3.7.0"`}, // Patroni relies on this
		{"POST", "/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`, `"revision":`},
		{"POST", "/v3/kv/range", `{"key":"YQ=="}`, `"kvs":[{"key":"YQ==",`},
		{"POST", "/v3/lease/grant", `{"TTL":"60","ID":"5"}`, `"ID":"5"`},
		{"POST", "/v3/lease/keepalive", `{"ID":"5"}`, `"TTL":"60"`},
		{"POST", "/v3/cluster/member/list", `{}`, `"clientURLs":["http://127.0.0.1:12379"]`},
		{"POST", "/v3/maintenance/status", `{}`, `"version":"3.`},
	} {
		if code, text, _ := s.request(tc.method, tc.path, tc.body); code != 200 || !strings.Contains(text, tc.want) {
			t.Errorf("%s: %d %s; want %s", tc.path, code, text, tc.want)
		}
	}
	f := s.followBody(t, "POST", "/v3/watch", `{"create_request":{"key":"YQ==","start_revision":"1"}}`)
	for _, want := range []string{"created", "events"} {
		result, _ := f.next()["result"].(map[string]any)
		if result[want] == nil {
			t.Errorf("%v, want %s", result, want)
		}
	}
}
