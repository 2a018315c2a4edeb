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
	// sessionTTL is the TTL of an instance's lease, and so the time until others notice that its
	// server has failed.
	presenceTime = 4 * time.Second
	// renewInterval is the delay between renewals, and retryPause the delay after a failed one.
	presencePause = time.Second
	retryPause    = 100 * time.Millisecond
	// attemptTimeout bounds one attempt of a retried operation. The next attempt goes to another
	// etcd member.
	attemptTime = time.Second
	// revokeTimeout bounds the revocation of an exited instance's lease. After that, the lease is
	// left to expire.
	farewellTime = 2 * time.Second

	memberPrefix = "member/"
)

// session represents an instance's liveness. It is a lease that ends soon after the instance exits
// or its server fails. Everything that the instance holds is released with it.
type life struct {
	lease clientv3.LeaseID
	// ctx is canceled before the lease can have expired in etcd.
	lasts context.Context
	end   context.CancelFunc
}

func (l *life) isOver() bool { return l.lasts.Err() != nil }

// bind returns a copy of ctx that is canceled when the session ends.
func (l *life) during(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(l.lasts, cancel)
	return ctx, func() { stop(); cancel() }
}

// currentSession holds an instance's current session.
type presence struct {
	mu      sync.Mutex
	now     *life
	changed chan struct{}
}

func (p *presence) set(l *life) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.now = l
	close(p.changed)
	p.changed = make(chan struct{})
}

// awaitSession waits until the instance has a live session.
func (d *desk) life(ctx context.Context) (*life, error) {
	for {
		d.presence.mu.Lock()
		now, changed := d.presence.now, d.presence.changed
		d.presence.mu.Unlock()
		if now != nil && !now.isOver() {
			return now, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// maintainSession keeps the instance registered as a member until it exits.
func (d *desk) keepPresence() {
	for logged := false; d.running.Err() == nil; {
		l, until, err := d.begin(d.running)
		if err != nil && !logged && d.running.Err() == nil {
			d.contract.Log.Warn("failed to register an instance as a member; retrying", "app", d.who.App, "instance", d.who.Index, "err", err)
		}
		if logged = err != nil; err != nil {
			_ = backoff.Sleep(d.running, retryPause)
			continue
		}
		d.presence.set(l)
		d.renew(d.running, l, until)
		l.end()
		if d.running.Err() != nil {
			d.farewell(l)
		}
	}
}

// openSession grants a lease and registers the instance as a member.
func (d *desk) begin(ctx context.Context) (l *life, until time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, presenceTime)
	defer cancel()
	until = boottime.Now() + presenceTime
	res, err := d.own.Grant(ctx, int64(presenceTime/time.Second))
	if err != nil {
		return nil, 0, err
	}
	_, err = d.own.Put(ctx, memberPrefix+strconv.Itoa(d.who.Index), d.signature(), clientv3.WithLease(res.ID))
	if err != nil {
		return nil, 0, err
	}
	lasts, end := context.WithCancel(d.running)
	return &life{lease: res.ID, lasts: lasts, end: end}, until, nil
}

// memberJSON returns the value that identifies this instance as the owner of a key.
func (d *desk) signature() string {
	b, _ := json.Marshal(d.who.member()) // cannot fail for strings and numbers
	return string(b)
}

// renew renews a session's lease until the lease may have expired, counting from when the last
// successful renewal was sent.
func (d *desk) renew(ctx context.Context, l *life, until time.Duration) {
	for pause := presencePause; ; {
		if backoff.Sleep(ctx, min(pause, until-boottime.Now())) != nil || boottime.Now() >= until {
			return
		}
		sent := boottime.Now()
		attempt, cancel := context.WithTimeout(ctx, min(until-sent, attemptTime))
		_, err := d.own.KeepAliveOnce(attempt, l.lease)
		cancel()
		switch {
		case err == nil:
			until, pause = sent+presenceTime, presencePause
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			return
		default:
			pause = retryPause
		}
	}
}

// revoke ends a session immediately.
func (d *desk) farewell(l *life) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(d.running), farewellTime)
	defer cancel()
	for {
		_, err := d.own.Revoke(ctx, l.lease)
		if err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) || backoff.Sleep(ctx, retryPause) != nil {
			return
		}
	}
}

// drop deletes a session's key in the background if the conditions hold. It retries until it
// succeeds or the session ends, which also deletes the key.
func (d *desk) drop(l *life, key string, conditions ...clientv3.Cmp) {
	d.tasks.Go(func() {
		for !l.isOver() {
			ctx, cancel := context.WithTimeout(l.lasts, attemptTime)
			_, err := d.own.Txn(ctx).If(conditions...).Then(clientv3.OpDelete(key)).Commit()
			cancel()
			if err == nil || backoff.Sleep(l.lasts, retryPause) != nil {
				return
			}
		}
	})
}
