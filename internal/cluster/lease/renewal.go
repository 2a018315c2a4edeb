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

// This file renews a lease once. The client's own keep-alive does not tell when it sent.

// renewals is a stream on which a lease is renewed as long as that goes well: one for each renewal
// costs the voters several times as much.
type renewals struct {
	ctx context.Context
	end context.CancelFunc
	// tries are made by one goroutine for as long as the stream lasts, which done waits for.
	tries chan func()
	done  sync.WaitGroup
	// stream is nil before the first renewal.
	stream etcdserverpb.Lease_LeaseKeepAliveClient
}

// renewal is how one try went.
type renewal struct {
	on   *renewals
	sent time.Duration
	err  error
}

// renew tries until the lease is renewed, ctx ends, or there is nothing to renew: errLeaseLost.
//
// A try that is late gets a second one beside it, and the first answer counts. To give it up would be
// right if its voter is lost. But if the voters are only slow, no try would ever get its answer, and all
// servers would stop their guests.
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
				next.Reset(0) // a leader is there
				continue
			}
			k.log.Debug("the server's lease was not renewed", "err", a.err)
			pause := k.times.retry(k.servers())
			if k.boottime() > k.until(k.sent) { // no guest is left to be saved
				failures++
				pause += spread(k.servers(), failures)
			}
			next.Reset(pause)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// A server lets voters send it away (etcd/steer.go) looksAround times for one renewal, and looksAroundLate times once
// half its lease is over. Then its link to the leader is most likely cut.
const looksAround, looksAroundLate = 8, 3

// takeRenewals is the stream that went well last, once; else a new one, which goes to the next voter.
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

// renew is one try. After an error the stream is of no use. io.EOF: the voter has sent the server away.
func (r *renewals) renew(leases etcdserverpb.LeaseClient, id clientv3.LeaseID, timeout time.Duration) (err error) {
	defer time.AfterFunc(timeout, r.end).Stop()
	if r.stream == nil {
		if r.stream, err = leases.LeaseKeepAlive(r.ctx); err != nil {
			return err
		}
	}
	if err := r.stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil && !errors.Is(err, io.EOF) {
		return err // after io.EOF, Recv says why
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
