package etcd

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// fakeMember completes reads unless it is behind, and applies entries unless it is hung.
type fakeMember struct {
	behind, hung atomic.Bool
	index        atomic.Uint64
}

func (m *fakeMember) AppliedIndex() uint64   { return m.index.Load() }
func (m *fakeMember) CommittedIndex() uint64 { return m.index.Load() }

func (m *fakeMember) Range(ctx context.Context, _ *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	for ; m.behind.Load() && ctx.Err() == nil; _ = backoff.Sleep(ctx, 100*time.Millisecond) {
		if !m.hung.Load() {
			m.index.Add(1)
		}
	}
	return nil, ctx.Err()
}

func TestStallGuard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guard, member := newStallGuard(false), new(fakeMember)
		go guard.run(t.Context(), member, func() bool { return false }, slog.New(slog.DiscardHandler))
		ctx := metadata.NewIncomingContext(t.Context(),
			metadata.Pairs(rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader))
		work := func(ctx context.Context) error {
			select {
			case <-time.After(time.Minute):
			case <-ctx.Done():
			}
			return ctx.Err()
		}
		unary := func(req any) func() error {
			return func() error {
				_, err := guard.unary(ctx, req, nil, func(c context.Context, _ any) (any, error) { return nil, work(c) })
				return err
			}
		}
		read, write := unary(&etcdserverpb.RangeRequest{}), unary(&etcdserverpb.TxnRequest{})
		stream := func(method string) func() error {
			return func() error {
				return guard.stream(nil, StreamWithContext(ctx, nil), &grpc.StreamServerInfo{FullMethod: method},
					func(_ any, ss grpc.ServerStream) error { return work(ss.Context()) })
			}
		}
		watch := stream(etcdserverpb.Watch_Watch_FullMethodName)
		renew := stream(etcdserverpb.Lease_LeaseKeepAlive_FullMethodName)
		for _, step := range []struct {
			name         string
			behind, hung bool
			call         func() error
			want         error
		}{
			{"request to a slow member", true, false, read, nil},
			{"read in flight", true, true, read, rpctypes.ErrGRPCStopped},
			{"request to a stalled member", true, true, write, errStalled},
			{"lease renewal at a stalled member", true, true, renew, nil},
			{"lease renewal during recovery", false, false, renew, nil},
			{"request after recovery", false, false, read, nil},
			{"write in flight", true, true, write, nil},
			{"second recovery", false, false, renew, nil},
			{"open watch", true, true, watch, rpctypes.ErrGRPCNoLeader},
		} {
			member.behind.Store(step.behind)
			member.hung.Store(step.hung)
			if err := step.call(); !errors.Is(err, step.want) {
				t.Errorf("%s: got %v, want %v", step.name, err, step.want)
			}
		}
	})
}

func TestOnlyVoterNeverStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guard, member := newStallGuard(false), new(fakeMember)
		member.behind.Store(true)
		member.hung.Store(true)
		go guard.run(t.Context(), member, func() bool { return true }, slog.New(slog.DiscardHandler))
		time.Sleep(time.Minute)
		if guard.setStalled(false) {
			t.Error("the guard has rejected the requests to the only voter")
		}
	})
}
