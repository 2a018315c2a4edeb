package lease

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// This file implements a single lease renewal. The etcd client's own keep-alive does not report
// when it sent a request.

// renewalStream is a stream that is reused for renewals as long as they succeed. A new stream for
// each renewal would cost the voters several times as much.
type renewals struct {
	ctx context.Context
	end context.CancelFunc
	// tries carries attempts to one goroutine that lives as long as the stream. done waits for that
	// goroutine.
	tries chan func()
	done  sync.WaitGroup
	// stream is nil before the first renewal.
	stream etcdserverpb.Lease_LeaseKeepAliveClient
}

// renewalResult is the outcome of one attempt.
type renewal struct {
	on   *renewals
	sent time.Duration
	err  error
}

// renew retries until the lease is renewed or ctx is done. It returns errLeaseLost if the lease no
// longer exists.
//
// A slow attempt is hedged with another one, and the first response wins. Canceling the slow
// attempt would be right if its voter had failed. But if the voters are merely slow, no attempt
// would ever complete, and all servers would stop their guests.
func (k *leaseKeeper) renew(ctx context.Context, id clientv3.LeaseID) error {
	answers, over, open := make(chan renewal), make(chan struct{}), map[*renewals]bool{}
	defer func() {
		close(over)
		for r := range open {
			r.close()
		}
	}()
	sentAway := 0
	try := func() {
		r, sent := k.takeRenewals(ctx, sentAway), k.boottime()
		open[r] = true
		r.tries <- func() {
			select {
			case answers <- renewal{r, sent, r.renew(k.leases, id, k.times.ttl)}:
			case <-over:
			}
		}
	}
	try()
	next := time.NewTimer(k.times.attempt)
	defer next.Stop()
	for failures := 0; ; {
		select {
		case <-next.C:
			try()
			next.Reset(k.times.attempt + spread(k.servers(), len(open)-1))
		case a := <-answers:
			if delete(open, a.on); a.err == nil {
				k.renewals, k.granted = a.on, false
				k.held(id, a.sent)
				return nil
			}
			if a.on.close(); errors.Is(a.err, errLeaseLost) {
				return a.err
			}
			if errors.Is(a.err, io.EOF) && sentAway < looksAround {
				sentAway++
				next.Reset(0) // A redirect means that there is a leader.
				continue
			}
			k.log.Debug("lease renewal failed", "err", a.err)
			pause := k.times.retry(k.servers())
			if k.boottime() > k.until(k.sent) { // The deadline has passed, so a quick retry cannot save any guest.
				failures++
				pause += spread(k.servers(), failures)
			}
			next.Reset(pause)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// A server follows at most maxRedirects redirects (see etcd/steer.go) for one renewal, or
// maxLateRedirects once half of its TTL has elapsed. Beyond that, its link to the leader is most
// likely cut.
const looksAround, looksAroundLate = 8, 3

// takeStream takes the stream of the last successful renewal if it is available. Otherwise it
// creates a new one, which goes to the next voter.
func (k *leaseKeeper) takeRenewals(ctx context.Context, sentAway int) *renewals {
	if r := k.renewals; r != nil {
		k.renewals = nil
		return r
	}
	mark := etcd.RenewalNormal
	if k.granted {
		mark = etcd.RenewalGranted
	}
	if late := k.boottime()-k.sent >= k.times.ttl/2; sentAway >= looksAround || late && sentAway >= looksAroundLate {
		mark = etcd.RenewalUrgent
	}
	ctx, end := context.WithCancel(metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(ctx), etcd.RenewalKey, mark))
	r := &renewals{ctx: ctx, end: end, tries: make(chan func())}
	r.done.Go(func() {
		for try := range r.tries {
			try()
		}
	})
	return r
}

func (r *renewals) close() {
	r.end()
	close(r.tries)
	r.done.Wait()
}

func (k *leaseKeeper) endRenewals() {
	if k.renewals != nil {
		k.renewals.close()
		k.renewals = nil
	}
}

// renew makes one attempt. After an error the stream is unusable. io.EOF means that the voter
// redirected the server.
func (r *renewals) renew(leases etcdserverpb.LeaseClient, id clientv3.LeaseID, timeout time.Duration) (err error) {
	defer time.AfterFunc(timeout, r.end).Stop()
	if r.stream == nil {
		if r.stream, err = leases.LeaseKeepAlive(r.ctx); err != nil {
			return err
		}
	}
	if err := r.stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil && !errors.Is(err, io.EOF) {
		return err // After io.EOF, Recv returns the reason.
	}
	res, err := r.stream.Recv()
	if errors.Is(rpctypes.Error(err), rpctypes.ErrLeaseNotFound) || err == nil && res.GetTTL() <= 0 {
		return errLeaseLost
	}
	return err
}

// confinableLeases renews with the typed call while this server is confined.
type confinableLeases struct {
	etcdserverpb.LeaseClient
	typed func() *confined.Client
}

// LeaseKeepAlive implements etcdserverpb.LeaseClient.
func (l confinableLeases) LeaseKeepAlive(ctx context.Context, opts ...grpc.CallOption) (etcdserverpb.Lease_LeaseKeepAliveClient, error) {
	if typed := l.typed(); typed != nil {
		return typed.RenewLease(ctx)
	}
	return l.LeaseClient.LeaseKeepAlive(ctx, opts...)
}
