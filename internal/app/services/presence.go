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
	// presenceTime is how soon others learn that a copy's server is lost.
	presenceTime = 4 * time.Second
	// presencePause is between two renewals, retryPause after one that failed.
	presencePause = time.Second
	retryPause    = 100 * time.Millisecond
	// attemptTime bounds one attempt of what is tried again: the next one comes to another
	// member of the etcd.
	attemptTime = time.Second
	// farewellTime bounds how long the end of a copy is made known. After that it shows
	// by itself.
	farewellTime = 2 * time.Second

	memberPrefix = "member/"
)

// life is a copy's life as the others see it: a lease, which ends soon after the copy or its
// server has. All that the copy holds goes with it.
type life struct {
	lease clientv3.LeaseID
	// lasts ends before the lease can have ended for others.
	lasts context.Context
	end   context.CancelFunc
}

func (l *life) isOver() bool { return l.lasts.Err() != nil }

// during is ctx for as long as the life lasts.
func (l *life) during(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(l.lasts, cancel)
	return ctx, func() { stop(); cancel() }
}

// presence is the life that a copy has now.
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

// life waits for one.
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

// keepPresence has the copy among the living until it ends.
func (d *desk) keepPresence() {
	for logged := false; d.running.Err() == nil; {
		l, until, err := d.begin(d.running)
		if err != nil && !logged && d.running.Err() == nil {
			d.contract.Log.Warn("failed to register a copy as a member; retrying", "app", d.who.App, "instance", d.who.Index, "err", err)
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

// begin makes a lease, and the copy a member.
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

// signature says whose something is.
func (d *desk) signature() string {
	b, _ := json.Marshal(d.who.member()) // text and numbers
	return string(b)
}

// renew keeps a life until it may have ended: counted from when the last renewal that
// succeeded was sent.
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

// farewell ends a life at once.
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

// drop deletes a key of a life, if it is as the conditions say. It goes on until it is done,
// or the life is over, with which the key goes.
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
