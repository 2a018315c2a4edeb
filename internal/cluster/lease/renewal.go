package lease

import (
	"cmp"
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

// This file implements a single lease renewal. The etcd client's own keep-alive cannot be used,
// because it does not report when it sent a request, and the lease deadline is measured from that
// time.

// renewalStream is a gRPC stream for lease renewals. It is reused until a renewal fails, because a
// new stream for each renewal would cost the voters several times as much.
type renewalStream struct {
	ctx    context.Context
	cancel context.CancelFunc
	// tries passes lease renewal attempts to the stream's single worker goroutine, which lives as
	// long as the stream. The "done" field is used to wait for that goroutine to exit.
	tries chan func()
	done  sync.WaitGroup
	// stream is nil before the first renewal.
	stream etcdserverpb.Lease_LeaseKeepAliveClient
}

// renewalResult is the outcome of one attempt to renew a lease.
type renewalResult struct {
	on   *renewalStream
	sent time.Duration
	err  error
}

// renew retries until the lease is renewed or ctx is done. It returns errLeaseLost if the lease no
// longer exists.
//
// If an attempt is slow, renew starts another attempt in parallel and uses the first response. It
// does not cancel the slow attempt. If it did, no attempt would ever complete while all voters are
// slow, and every server would stop its guests.
func (k *leaseRenewer) renew(ctx context.Context, id clientv3.LeaseID) error {
	answers, over, open := make(chan renewalResult), make(chan struct{}), map[*renewalStream]bool{}
	defer func() {
		close(over)
		for r := range open {
			r.close()
		}
	}()
	redirects, skipped := 0, false
	try := func() {
		r, sent := k.takeStream(ctx, redirects), k.boottime()
		open[r] = true
		r.tries <- func() {
			select {
			case answers <- renewalResult{r, sent, r.renew(k.leases, k.binding, id, k.times)}:
			case <-over:
			}
		}
	}
	try()
	next := time.NewTimer(k.times.attempt)
	defer next.Stop()
	// overdue counts the attempts after the deadline. A quick retry can no longer keep any guest
	// running then, so the attempts back off whether they fail or hang.
	for overdue := 0; ; {
		select {
		case <-next.C:
			if k.boottime() > k.until(k.sent) {
				overdue++
			}
			try()
			next.Reset(k.times.attempt + jitter(k.servers(), len(open)-1+overdue))
		case a := <-answers:
			if delete(open, a.on); a.err == nil {
				k.renewals, k.granted = a.on, false
				k.recordRenewal(id, a.sent)
				return nil
			}
			if a.on.close(); errors.Is(a.err, errLeaseLost) {
				return a.err
			}
			if errors.Is(a.err, io.EOF) && redirects < maxRedirects {
				redirects++
				next.Reset(0) // Retry immediately, because a redirect shows that there is a leader.
				continue
			}
			k.log.Debug("lease renewal failed", "err", a.err)
			if skipped = !skipped && k.skipsVoter(a.err); skipped {
				next.Reset(0)
				continue
			}
			next.Reset(k.times.retry(k.servers()) + jitter(k.servers(), overdue))
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// skipsVoter reports whether a failed renewal is worth one immediate retry at the next voter.
//
// All requests share one round-robin order, and the others are retried until a voter with a leader
// answers. If this server reaches only one such voter, the voter without a leader is therefore next
// after every pause. A large cluster cannot afford the extra attempts during an election.
func (k *leaseRenewer) skipsVoter(err error) bool {
	return errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) && k.servers() <= manyServers
}

// maxRedirects limits how many times one lease renewal may be redirected from one voter to another
// (see etcd/steer.go). The lower limit maxLateRedirects applies once half of the lease's TTL has
// elapsed. If a renewal needs more redirects, the server most likely cannot reach the etcd leader
// directly.
const maxRedirects, maxLateRedirects = 8, 3

// takeStream takes the stream of the last successful renewal if it is available. Otherwise it
// creates a new one, which goes to the next voter.
func (k *leaseRenewer) takeStream(ctx context.Context, redirects int) *renewalStream {
	if r := k.renewals; r != nil {
		k.renewals = nil
		return r
	}
	mark := etcd.RenewalNormal
	if k.granted {
		mark = etcd.RenewalGranted
	}
	if late := k.boottime()-k.sent >= k.times.ttl/2; redirects >= maxRedirects || late && redirects >= maxLateRedirects {
		mark = etcd.RenewalUrgent
	}
	ctx, end := context.WithCancel(metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(ctx), etcd.RenewalKey, mark))
	r := &renewalStream{ctx: ctx, cancel: end, tries: make(chan func())}
	r.done.Go(func() {
		for try := range r.tries {
			try()
		}
	})
	return r
}

func (r *renewalStream) close() {
	r.cancel()
	close(r.tries)
	r.done.Wait()
}

func (k *leaseRenewer) closeStream() {
	if k.renewals != nil {
		k.renewals.close()
		k.renewals = nil
	}
}

// renew makes one attempt to renew the lease. After an error, the stream is unusable. The error
// io.EOF means that the voter has redirected this server to another voter.
//
// The request does not wait for the check of the binding, which needs the voters' disks. While those hang, no renewal
// counts, but the lease does not expire either, so the server keeps its workloads.
func (r *renewalStream) renew(leases etcdserverpb.LeaseClient, b *termBinding, id clientv3.LeaseID, times leaseTimes) error {
	defer time.AfterFunc(times.ttl, r.cancel).Stop()
	checked := make(chan error)
	go func() { checked <- b.check(r.ctx, times.attempt) }()
	err := r.keepAlive(leases, id)
	return cmp.Or(<-checked, err)
}

func (r *renewalStream) keepAlive(leases etcdserverpb.LeaseClient, id clientv3.LeaseID) (err error) {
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

// confinableLeases is a lease client that uses the RenewLease RPC instead of etcd's keep-alive
// while this server is confined.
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
