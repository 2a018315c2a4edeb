package lease

import (
	"context"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// redirecting is a special value for a fake voter's response delay. A voter with this value
// responds immediately, and redirects every lease renewal that is not urgent.
const redirecting = -1

// slowVoters respond to renewals in round-robin order, each after its own delay.
type slowVoters struct {
	etcdserverpb.LeaseClient
	after []time.Duration
	asked atomic.Int64
}

func (v *slowVoters) LeaseKeepAlive(ctx context.Context, _ ...grpc.CallOption) (etcdserverpb.Lease_LeaseKeepAliveClient, error) {
	return slowVoter{ctx: ctx, after: v.after[int(v.asked.Add(1)-1)%len(v.after)]}, nil
}

type slowVoter struct {
	grpc.ClientStream
	ctx   context.Context
	after time.Duration
}

func (slowVoter) Send(*etcdserverpb.LeaseKeepAliveRequest) error { return nil }

func (v slowVoter) Recv() (*etcdserverpb.LeaseKeepAliveResponse, error) {
	if sent, _ := metadata.FromOutgoingContext(v.ctx); v.after == redirecting && sent.Get(etcd.RenewalKey)[0] != etcd.RenewalUrgent {
		return nil, io.EOF
	}
	return &etcdserverpb.LeaseKeepAliveResponse{TTL: 3}, backoff.Sleep(v.ctx, v.after)
}

// TestLateRenewal checks that the first response is used when several attempts to renew a lease
// overlap. The lease's deadline must be measured from when the answered attempt was sent.
func TestLateRenewal(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		after    []time.Duration
		at, sent time.Duration
	}{
		"healthy":                   {[]time.Duration{ms}, ms, 0},
		"one voter lost":            {[]time.Duration{time.Hour, ms}, 751 * ms, 750 * ms},
		"all voters slow":           {[]time.Duration{1000 * ms}, 1000 * ms, 0},
		"third voter is the leader": {[]time.Duration{redirecting, redirecting, ms}, ms, 0},
		"leader unreachable":        {[]time.Duration{redirecting}, 0, 0},
		"leader hangs":              {[]time.Duration{time.Hour, redirecting, redirecting}, 1500 * ms, 1500 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			var until time.Duration
			k := newRenewer(&slowVoters{after: c.after}, 0)
			k.onRenewed = func(u time.Duration) { until = u }
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			defer k.closeStream()
			if err := k.renew(ctx, 1); err != nil || k.boottime() != c.at || until != k.until(c.sent) {
				t.Errorf("%s: renewed at %v until %v, %v; want at %v until %v", name, k.boottime(), until, err, c.at, k.until(c.sent))
			}
		})
	}
}

// newRenewer returns a renewer in a cluster of the given size. Its clock starts at zero.
func newRenewer(voters etcdserverpb.LeaseClient, servers int) *leaseRenewer {
	began := time.Now()
	return &leaseRenewer{
		leases: voters, lease: &leaseState{}, times: timesOf(nil), log: slog.New(slog.DiscardHandler),
		boottime: func() time.Duration { return time.Since(began) }, servers: func() int { return servers },
		onRenewed: func(time.Duration) {},
	}
}

// leaderlessFirst is a pair of voters, of which the first has no leader. Other requests share the
// round-robin order and are retried until they reach the second, so the first is next after any pause.
type leaderlessFirst struct {
	etcdserverpb.LeaseClient
	refused time.Time
}

func (v *leaderlessFirst) LeaseKeepAlive(ctx context.Context, _ ...grpc.CallOption) (etcdserverpb.Lease_LeaseKeepAliveClient, error) {
	if time.Now().Equal(v.refused) {
		return slowVoter{ctx: ctx}, nil
	}
	v.refused = time.Now()
	return nil, rpctypes.ErrGRPCNoLeader
}

// A voter that is cut off from the leader must renew its lease through the third voter.
func TestRenewalSkipsVoterWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newRenewer(&leaderlessFirst{}, 3)
		ctx, cancel := context.WithTimeout(t.Context(), k.until(0))
		defer cancel()
		defer k.closeStream()
		if err := k.renew(ctx, 1); err != nil {
			t.Errorf("the lease was not renewed before its deadline: %v", err)
		}
	})
}

// Every attempt opens a stream, which is expensive. While the voters of a large cluster hang, the
// servers must send so few that the voters can recover.
func TestOverdueRenewalsBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const renewers, limitEach = 200, 13
		voters := &slowVoters{after: []time.Duration{time.Hour}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var all sync.WaitGroup
		for range renewers {
			k := newRenewer(voters, 5000)
			all.Go(func() { _ = k.renew(ctx, 1) }) // It ends with the context.
		}
		all.Wait()
		if each := voters.asked.Load() / renewers; each > limitEach {
			t.Errorf("each server made %d attempts in a minute, want at most %d", each, limitEach)
		}
	})
}

// TestJitter checks that the jitter grows with failed attempts up to a limit, and is negligible in
// a small cluster.
func TestJitter(t *testing.T) {
	for _, c := range []struct {
		servers, tries int
		most           time.Duration
	}{{5000, 0, 0}, {5000, 1, time.Second}, {5000, 3, 7 * time.Second}, {5000, 100, 15 * time.Second}, {5, 100, 15 * time.Millisecond}} {
		var longest time.Duration
		for range 1000 {
			longest = max(longest, jitter(c.servers, c.tries))
		}
		if longest > c.most || longest < c.most*9/10 {
			t.Errorf("%+v: longest delay is %v", c, longest)
		}
	}
}
