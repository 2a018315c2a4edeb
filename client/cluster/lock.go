package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
)

// Lock is a distributed lock that is held until it is unlocked or lost. If the instance's server is
// partitioned from the cluster, another instance may acquire the lock.
type Lock struct {
	// Number is a fencing token, greater than that of every previous holder. An instance may keep
	// running without noticing that it has lost the lock. To guard against that, a protected
	// resource should reject any request with a lower number than the highest it has seen.
	Number int64
	held   context.Context
	cancel context.CancelFunc
	done   chan struct{}
}

// Context returns a context that is canceled when the lock is released or lost.
func (l *Lock) Context() context.Context { return l.held }

// Unlock releases the lock.
func (l *Lock) Unlock() {
	l.cancel()
	<-l.done
}

// Lock blocks until it acquires the named lock. At most one instance of the app holds a lock at a
// time.
func (c *Client) Lock(ctx context.Context, name string) (*Lock, error) {
	return c.hold(ctx, "/lock/"+url.PathEscape(name))
}

// TryLock is like Lock but does not wait. It returns [ErrLost] if another instance holds the lock.
func (c *Client) TryLock(ctx context.Context, name string) (*Lock, error) {
	return c.hold(ctx, "/lock/"+url.PathEscape(name)+"?wait=0s")
}

// Lead blocks until this instance is elected leader. The instance remains the leader for as long as
// it holds the returned lock.
func (c *Client) Lead(ctx context.Context) (*Lock, error) { return c.hold(ctx, "/leader") }

// hold acquires a lock, which is held for as long as its request stays open.
func (c *Client) hold(ctx context.Context, path string) (*Lock, error) {
	held, end := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, end)
	res, err := c.do(held, http.MethodPost, path, nil)
	if err != nil {
		stop()
		end()
		return nil, errors.Join(ctx.Err(), err)
	}
	l := &Lock{held: held, cancel: end, done: make(chan struct{})}
	var got struct{ Number int64 }
	answer := json.NewDecoder(res.Body)
	err = answer.Decode(&got)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	l.Number = got.Number
	go func() {
		defer close(l.done)
		defer res.Body.Close()
		defer end()
		_, _ = io.Copy(io.Discard, res.Body) // Block until either side closes the request.
	}()
	if err != nil {
		l.Unlock()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return l, nil
}

// Holder identifies a lock holder or the leader.
type Holder struct {
	Instance
	// Number is the holder's fencing token; see [Lock].
	Number int64 `json:"number"`
}

// Leader returns the current leader, or [ErrNotFound] if there is none.
func (c *Client) Leader(ctx context.Context) (Holder, error) {
	var h Holder
	err := c.call(ctx, http.MethodGet, "/leader", nil, &h)
	return h, err
}

// FollowLeader yields the current leader and then every leader change, until ctx is done. It yields
// nil when there is no leader.
func (c *Client) FollowLeader(ctx context.Context) iter.Seq2[*Holder, error] {
	return func(yield func(*Holder, error) bool) {
		follow(ctx, c, func() string { return "/leader?follow" }, yield)
	}
}

type memberList struct{ Members []Instance }

// Members returns the app's live instances that have used their services socket, sorted by index.
func (c *Client) Members(ctx context.Context) ([]Instance, error) {
	var list memberList
	err := c.call(ctx, http.MethodGet, "/members", nil, &list)
	return list.Members, err
}

// FollowMembers yields the app's live instances, as returned by [Client.Members]. It yields the
// list again after every change, until ctx is done.
func (c *Client) FollowMembers(ctx context.Context) iter.Seq2[[]Instance, error] {
	return func(yield func([]Instance, error) bool) {
		follow(ctx, c, func() string { return "/members?follow" }, func(l memberList, err error) bool { return yield(l.Members, err) })
	}
}
