package services

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
)

const (
	// minSessionTTL is the shortest TTL of the etcd lease that represents an instance's liveness. The TTL
	// determines how soon the other instances notice that the instance's server has failed.
	minSessionTTL = 4 * time.Second
	// renewInterval is the delay between renewals, and retryPause the delay after a failed one.
	renewInterval = time.Second
	retryPause    = 100 * time.Millisecond
	// revokeTimeout bounds the revocation of an exited instance's lease. After that, the lease is
	// left to expire.
	revokeTimeout = 2 * time.Second

	// maxDrops limits the deletions that an instance retries in the background.
	maxDrops = 64

	memberPrefix = "member/"
)

// session represents an instance's liveness. It is an etcd lease that ends soon after the instance
// exits or its server fails. The instance's locks and everything else that it holds are released
// when the lease ends.
type session struct {
	lease clientv3.LeaseID
	ttl   time.Duration
	// ctx is canceled before the earliest time at which the session's lease could expire in etcd.
	ctx    context.Context
	cancel context.CancelFunc
}

func (l *session) expired() bool { return l.ctx.Err() != nil }

// attemptTimeout bounds one attempt of a retried operation. The next attempt goes to another etcd member.
func (l *session) attemptTimeout() time.Duration { return l.ttl / 4 }

// bind returns a copy of ctx that is canceled when the session ends.
func (l *session) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(l.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// currentSession holds an instance's current session.
type currentSession struct {
	mu      sync.Mutex
	now     *session
	changed chan struct{}
}

func (p *currentSession) set(l *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.now = l
	close(p.changed)
	p.changed = make(chan struct{})
}

// awaitSession waits until the instance has a live session.
func (d *backend) awaitSession(ctx context.Context) (*session, error) {
	for {
		d.current.mu.Lock()
		now, changed := d.current.now, d.current.changed
		d.current.mu.Unlock()
		if now != nil && !now.expired() {
			return now, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// maintainSession keeps the instance in its app's list of live instances (/members) until the
// instance exits.
func (d *backend) maintainSession() {
	for logged := false; d.running.Err() == nil; {
		l, until, err := d.openSession(d.running)
		if err != nil && !logged && d.running.Err() == nil {
			d.server.Log.Warn("failed to add an instance to its app's member list; retrying",
				"app", d.instance.App, "instance", d.instance.Index, "err", err)
		}
		if logged = err != nil; err != nil {
			_ = backoff.Sleep(d.running, retryPause)
			continue
		}
		d.current.set(l)
		d.renew(d.running, l, until)
		l.cancel()
		if d.running.Err() != nil {
			d.revoke(l)
		}
	}
}

// openSession grants an etcd lease and adds the instance to its app's list of live instances
// (/members).
func (d *backend) openSession(ctx context.Context) (l *session, until time.Duration, err error) {
	ttl := max(minSessionTTL, d.server.Lease().Truncate(time.Second)) // etcd counts whole seconds.
	ctx, cancel := context.WithTimeout(ctx, ttl)
	defer cancel()
	until = boottime.Now() + ttl
	res, err := d.internal.Grant(ctx, int64(ttl/time.Second))
	if err != nil {
		return nil, 0, err
	}
	_, err = d.internal.Put(ctx, memberPrefix+strconv.Itoa(d.instance.Index), d.memberJSON(), clientv3.WithLease(res.ID))
	if err != nil {
		return nil, 0, err
	}
	lasts, end := context.WithCancel(d.running)
	return &session{lease: res.ID, ttl: ttl, ctx: lasts, cancel: end}, until, nil
}

// memberJSON returns the value that identifies this instance as the owner of a key.
func (d *backend) memberJSON() string {
	b, _ := json.Marshal(d.instance.member()) // cannot fail for strings and numbers
	return string(b)
}

// renew keeps renewing a session's etcd lease. It gives up once the lease may have expired. The
// lease's TTL is counted from the time at which the last successful renewal was sent.
func (d *backend) renew(ctx context.Context, l *session, until time.Duration) {
	for pause := renewInterval; ; {
		if backoff.Sleep(ctx, min(pause, until-boottime.Now())) != nil || boottime.Now() >= until {
			return
		}
		sent := boottime.Now()
		attempt, cancel := context.WithTimeout(ctx, min(until-sent, l.attemptTimeout()))
		_, err := d.internal.KeepAliveOnce(attempt, l.lease)
		cancel()
		switch {
		case err == nil:
			until, pause = sent+l.ttl, renewInterval
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			return
		default:
			pause = retryPause
		}
	}
}

// revoke ends a session immediately.
func (d *backend) revoke(l *session) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(d.running), revokeTimeout)
	defer cancel()
	for {
		_, err := d.internal.Revoke(ctx, l.lease)
		if err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) || backoff.Sleep(ctx, retryPause) != nil {
			return
		}
	}
}

// drop deletes one of a session's keys in the background if the conditions hold. It retries until
// it succeeds or the session ends. Ending the session deletes the key anyway. drop waits while
// maxDrops other deletions are pending.
func (d *backend) drop(l *session, key string, conditions ...clientv3.Cmp) {
	select {
	case d.dropping <- struct{}{}:
	case <-l.ctx.Done():
		return
	}
	d.tasks.Go(func() {
		defer func() { <-d.dropping }()
		for !l.expired() {
			ctx, cancel := context.WithTimeout(l.ctx, l.attemptTimeout())
			_, err := d.internal.Txn(ctx).If(conditions...).Then(clientv3.OpDelete(key)).Commit()
			cancel()
			if err == nil || backoff.Sleep(l.ctx, retryPause) != nil {
				return
			}
		}
	})
}
