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

// Lock is held until it is unlocked, or lost: when the copy's server was cut off, others may
// have it.
type Lock struct {
	// Number is higher than that of everybody who had the lock before. What the lock is for
	// can refuse lower ones: then nothing happens if this copy goes on without knowing that
	// it has lost the lock.
	Number int64
	held   context.Context
	end    context.CancelFunc
	ended  chan struct{}
}

// Context ends when the lock does.
func (l *Lock) Context() context.Context { return l.held }

// Unlock lets the next one have it.
func (l *Lock) Unlock() {
	l.end()
	<-l.ended
}

// Lock waits for a lock that one copy of the program has at a time.
func (c *Client) Lock(ctx context.Context, name string) (*Lock, error) {
	return c.hold(ctx, "/lock/"+url.PathEscape(name))
}

// TryLock is Lock for who does not want to wait. [ErrLost]: another copy has it.
func (c *Client) TryLock(ctx context.Context, name string) (*Lock, error) {
	return c.hold(ctx, "/lock/"+url.PathEscape(name)+"?wait=0s")
}

// Lead waits until this copy leads the others, which it does for as long as it has the lock.
func (c *Client) Lead(ctx context.Context) (*Lock, error) { return c.hold(ctx, "/leader") }

// hold keeps a request open, which is what holds the lock.
func (c *Client) hold(ctx context.Context, path string) (*Lock, error) {
	held, end := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, end)
	res, err := c.do(held, http.MethodPost, path, nil)
	if err != nil {
		stop()
		end()
		return nil, errors.Join(ctx.Err(), err)
	}
	l := &Lock{held: held, end: end, ended: make(chan struct{})}
	var got struct{ Number int64 }
	answer := json.NewDecoder(res.Body)
	err = answer.Decode(&got)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	l.Number = got.Number
	go func() {
		defer close(l.ended)
		defer res.Body.Close()
		defer end()
		_, _ = io.Copy(io.Discard, res.Body) // until it ends on either side
	}()
	if err != nil {
		l.Unlock()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return l, nil
}

// Holder is who has a lock, or leads.
type Holder struct {
	Instance
	// Number is that of [Lock].
	Number int64 `json:"number"`
}

// Leader is who leads. [ErrNotFound]: nobody does now.
func (c *Client) Leader(ctx context.Context) (Holder, error) {
	var h Holder
	err := c.call(ctx, http.MethodGet, "/leader", nil, &h)
	return h, err
}

// FollowLeader yields who leads, nil for nobody, and again whenever that changes, until ctx
// ends.
func (c *Client) FollowLeader(ctx context.Context) iter.Seq2[*Holder, error] {
	return func(yield func(*Holder, error) bool) {
		follow(ctx, c, func() string { return "/leader?follow" }, yield)
	}
}

type memberList struct{ Members []Instance }

// Members are the program's copies that live and have used their socket, by index.
func (c *Client) Members(ctx context.Context) ([]Instance, error) {
	var list memberList
	err := c.call(ctx, http.MethodGet, "/members", nil, &list)
	return list.Members, err
}

// FollowMembers yields them, and again whenever they change, until ctx ends.
func (c *Client) FollowMembers(ctx context.Context) iter.Seq2[[]Instance, error] {
	return func(yield func([]Instance, error) bool) {
		follow(ctx, c, func() string { return "/members?follow" }, func(l memberList, err error) bool { return yield(l.Members, err) })
	}
}
