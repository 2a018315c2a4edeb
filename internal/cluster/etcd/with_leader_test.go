package etcd

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// TestWithLeader checks that a call is retried only if it reached a leaderless or stalled member.
func TestWithLeader(t *testing.T) {
	other := errors.New("other")
	for name, c := range map[string]struct {
		method  string
		answers []error
		want    error
		calls   int
	}{
		"first member has a leader": {"/etcdserverpb.KV/Txn", []error{nil}, nil, 1},
		"third member has a leader": {"/etcdserverpb.KV/Range", []error{rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCNoLeader, nil}, nil, 3},
		"lease grant":               {"/etcdserverpb.Lease/LeaseGrant", []error{rpctypes.ErrGRPCNoLeader, nil}, nil, 2},
		"no member has a leader":    {"/etcdserverpb.KV/Range", nil, rpctypes.ErrGRPCNoLeader, maxLeaderAttempts},
		"all members stall":         {"/etcdserverpb.KV/Txn", append(slices.Repeat([]error{errStalled}, 11), nil), nil, 12},
		"outcome unknown":           {"/etcdserverpb.KV/Txn", []error{rpctypes.ErrGRPCTimeoutDueToLeaderFail}, rpctypes.ErrGRPCTimeoutDueToLeaderFail, 1},
		"raft node stopped":         {"/etcdserverpb.KV/Range", []error{status.Error(codes.Unknown, "raft: stopped")}, rpctypes.ErrGRPCStopped, 1},
		"member removed":            {"/etcdserverpb.KV/Txn", []error{status.Error(codes.Unknown, "raft proposal dropped")}, rpctypes.ErrGRPCStopped, 1},
		"other error":               {"/etcdserverpb.KV/Txn", []error{other}, other, 1},
		"member-local call":         {"/etcdserverpb.Maintenance/Status", []error{rpctypes.ErrGRPCNoLeader}, rpctypes.ErrGRPCNoLeader, 1},
	} {
		t.Run(name, func(t *testing.T) {
			calls := 0
			err := withLeader(t.Context(), c.method, nil, nil, nil, func(ctx context.Context, _ string, _, _ any, _ *grpc.ClientConn, _ ...grpc.CallOption) error {
				calls++
				md, _ := metadata.FromOutgoingContext(ctx)
				if asked := len(md.Get(rpctypes.MetadataRequireLeaderKey)) > 0; asked != (c.method != "/etcdserverpb.Maintenance/Status") {
					t.Errorf("require-leader metadata set = %v", asked)
				}
				if c.answers == nil {
					return rpctypes.ErrGRPCNoLeader
				}
				return c.answers[calls-1]
			})
			if !errors.Is(err, c.want) || calls != c.calls {
				t.Errorf("%v after %d calls, want %v after %d", err, calls, c.want, c.calls)
			}
		})
	}
}

// A write must not fail because it was sent to a voter that had just crashed or lost its link.
func TestWriteSurvivesLostConnection(t *testing.T) {
	etcd, _ := catalogtest.StartEtcd(t)
	etcd.Interceptors = []grpc.UnaryClientInterceptor{withLeader}
	s, err := catalog.Create(t.Context(), etcd.Client("voter"), &argonv1.Cluster{Id: "c", Name: "test"})
	if err != nil {
		t.Fatal(err)
	}
	etcd.Freeze("voter")
	created := make(chan error)
	go func() {
		txn := s.Txn()
		txn.Create(&argonv1.Server{Meta: &argonv1.Meta{Id: "s", Name: "s"}})
		created <- txn.Commit(t.Context())
	}()
	time.Sleep(100 * time.Millisecond) // Let the client send the request.
	etcd.Cut("voter")
	etcd.Heal("voter")
	if err := <-created; err != nil {
		t.Error(err)
	}
}
