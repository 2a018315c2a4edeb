package services

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog"
)

// A lock is a queue of keys under one prefix, and the oldest key holds the lock. The holder's
// fencing token is its key's create revision, so a later holder always has a higher token.

const (
	lockPrefix   = "lock/"
	leaderPrefix = "leader/"
	// heartbeatInterval is how often a lock holder is sent an empty line. The heartbeat is for curl
	// holding a lock in a shell pipeline. curl notices that the next command in the pipeline has
	// exited only when curl writes to the pipe. The heartbeat forces such a write, so curl exits
	// and the lock is released.
	heartbeatInterval = time.Second
)

// lockHolder describes the holder of a lock.
type lockHolder struct {
	member
	// Number is a fencing token. It only increases, so the protected resource can reject lower
	// values.
	Number int64 `json:"number"`
	// Waiting is the number of other requests waiting for the lock.
	Waiting int64 `json:"waiting"`
}

// serveLock serves /lock/NAME.
func (d *backend) serveLock(w http.ResponseWriter, r *http.Request, name string) error {
	if err := checkName("lock", name); err != nil {
		return err
	}
	return d.serveLockPrefix(w, r, lockPrefix+name+"/", "no holder for lock "+name)
}

// serveLeader serves /leader, a lock for which every instance may campaign.
func (d *backend) serveLeader(w http.ResponseWriter, r *http.Request, rest string) error {
	if rest != "" {
		return httpError{http.StatusNotFound, "an app has only one leader; use /leader"}
	}
	return d.serveLockPrefix(w, r, leaderPrefix, "no instance is the leader")
}

func (d *backend) serveLockPrefix(w http.ResponseWriter, r *http.Request, prefix, free string) error {
	switch {
	case r.Method == http.MethodPost:
		return d.hold(w, r, prefix)
	case r.Method != http.MethodGet:
		return wrongMethod(r, "GET", "POST")
	case r.URL.Query().Has("follow"):
		return d.follow(w, r, prefix, func(ctx context.Context) (any, int64, error) { return d.holder(ctx, prefix) })
	}
	c, _, err := d.holder(r.Context(), prefix)
	if err != nil {
		return err
	}
	if c == nil {
		return httpError{http.StatusNotFound, free}
	}
	reply(w, http.StatusOK, c)
	return nil
}

// holder returns the lock's holder, or nil if the lock is free.
func (d *backend) holder(ctx context.Context, prefix string) (*lockHolder, int64, error) {
	res, err := d.internal.Get(ctx, prefix, clientv3.WithFirstCreate()...)
	if err != nil {
		return nil, 0, err
	}
	if len(res.Kvs) == 0 {
		return nil, res.Header.Revision, nil
	}
	c := &lockHolder{Number: res.Kvs[0].CreateRevision, Waiting: res.Count - 1}
	if err := json.Unmarshal(res.Kvs[0].Value, &c.member); err != nil {
		return nil, 0, fmt.Errorf("decode lock holder: %w", err)
	}
	return c, res.Header.Revision, nil
}

// hold acquires the lock and holds it while the request's connection is open.
func (d *backend) hold(w http.ResponseWriter, r *http.Request, prefix string) error {
	timeout, err := duration(r, "wait", -1, 0)
	if err != nil {
		return err
	}
	// net/http detects a closed connection only after the body has been read.
	if _, err := readBody(w, r); err != nil {
		return err
	}
	l, err := d.awaitSession(r.Context())
	if err != nil {
		return err
	}
	ctx, cancel := l.bind(r.Context())
	defer cancel()
	key := prefix + catalog.NewID()
	defer d.drop(l, key) // even after an error, because the put may have been applied
	res, err := d.internal.Put(ctx, key, d.memberJSON(), clientv3.WithLease(l.lease))
	if err != nil {
		return err
	}
	number := res.Header.Revision
	if err := d.await(ctx, prefix, key, number, timeout); err != nil {
		return err
	}
	out := jsonStream{w: w}
	if out.write(lockHolder{member: d.instance.member(), Number: number}) != nil {
		return nil
	}
	beat := time.NewTicker(heartbeatInterval)
	defer beat.Stop()
	for {
		select {
		case <-beat.C:
			if out.heartbeat() != nil {
				return nil
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// await waits until key is the oldest under the lock's prefix. A negative timeout waits until ctx
// is done.
func (d *backend) await(ctx context.Context, prefix, key string, number int64, timeout time.Duration) error {
	waiting := ctx
	if timeout >= 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	for {
		before, err := d.internal.Get(ctx, prefix,
			append(clientv3.WithLastCreate(), clientv3.WithMaxCreateRev(number-1), clientv3.WithKeysOnly())...)
		if err != nil {
			return err
		}
		if len(before.Kvs) == 0 {
			return d.checkStillQueued(ctx, key, number)
		}
		err = d.awaitChange(waiting, string(before.Kvs[0].Key), before.Header.Revision, clientv3.WithFilterPut())
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case waiting.Err() != nil:
			return d.lockHeldError(ctx, prefix)
		case err != nil:
			return err
		}
	}
}

// checkStillQueued verifies that the caller's key is still in the lock's queue. If it is, no other
// waiter can have acquired the lock.
func (d *backend) checkStillQueued(ctx context.Context, key string, number int64) error {
	res, err := d.internal.Get(ctx, key, clientv3.WithKeysOnly())
	if err == nil && (len(res.Kvs) == 0 || res.Kvs[0].CreateRevision != number) {
		err = errors.New("the instance's lease expired while waiting for the lock; try again")
	}
	return err
}

func (d *backend) lockHeldError(ctx context.Context, prefix string) error {
	c, _, err := d.holder(ctx, prefix)
	if err != nil {
		return err
	}
	if c == nil {
		return httpError{http.StatusConflict, "timed out waiting for the lock, which has just been released; try again"}
	}
	return httpError{http.StatusConflict, fmt.Sprintf("lock is held by instance %d on server %s", c.Instance, c.Server)}
}
