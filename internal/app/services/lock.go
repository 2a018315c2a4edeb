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

// A lock is a line of keys: who is first has it. Its number is the revision at which the
// key was made: whoever gets the lock later has a higher one.

const (
	lockPrefix   = "lock/"
	leaderPrefix = "leader/"
	// heartbeat is how often who has a lock is sent an empty line: a shell's curl ends only
	// when it has something to write that nobody reads any more.
	heartbeat = time.Second
)

// claim is who has a lock.
type claim struct {
	member
	// Number only grows: whatever the lock protects can refuse lower ones.
	Number int64 `json:"number"`
	// Waiting is how many others want it.
	Waiting int64 `json:"waiting"`
}

// serveLock serves /lock/NAME.
func (d *desk) serveLock(w http.ResponseWriter, r *http.Request, name string) error {
	if err := checkName("lock", name); err != nil {
		return err
	}
	return d.serveLine(w, r, lockPrefix+name+"/", "nobody has lock "+name)
}

// serveLeader serves /leader, which is a lock that every copy may want.
func (d *desk) serveLeader(w http.ResponseWriter, r *http.Request, rest string) error {
	if rest != "" {
		return problem{http.StatusNotFound, "a program has one leader: /leader"}
	}
	return d.serveLine(w, r, leaderPrefix, "no copy leads")
}

func (d *desk) serveLine(w http.ResponseWriter, r *http.Request, line, free string) error {
	switch {
	case r.Method == http.MethodPost:
		return d.hold(w, r, line)
	case r.Method != http.MethodGet:
		return wrongMethod(r, "GET", "POST")
	case r.URL.Query().Has("follow"):
		return d.follow(w, r, line, func(ctx context.Context) (any, int64, error) { return d.first(ctx, line) })
	}
	c, _, err := d.first(r.Context(), line)
	if err != nil {
		return err
	}
	if c == nil {
		return problem{http.StatusNotFound, free}
	}
	reply(w, http.StatusOK, c)
	return nil
}

// first is who has the lock; nil if it is free.
func (d *desk) first(ctx context.Context, line string) (*claim, int64, error) {
	res, err := d.own.Get(ctx, line, clientv3.WithFirstCreate()...)
	if err != nil {
		return nil, 0, err
	}
	if len(res.Kvs) == 0 {
		return nil, res.Header.Revision, nil
	}
	c := &claim{Number: res.Kvs[0].CreateRevision, Waiting: res.Count - 1}
	if err := json.Unmarshal(res.Kvs[0].Value, &c.member); err != nil {
		return nil, 0, fmt.Errorf("who has a lock is damaged: %w", err)
	}
	return c, res.Header.Revision, nil
}

// hold takes the lock for as long as the request's connection is open.
func (d *desk) hold(w http.ResponseWriter, r *http.Request, line string) error {
	timeout, err := duration(r, "wait", -1, 0)
	if err != nil {
		return err
	}
	// Only when all was read it shows that the connection has ended.
	if _, err := readBody(w, r); err != nil {
		return err
	}
	l, err := d.life(r.Context())
	if err != nil {
		return err
	}
	ctx, cancel := l.during(r.Context())
	defer cancel()
	key := line + catalog.NewID()
	defer d.drop(l, key) // also after an error: it may be there
	res, err := d.own.Put(ctx, key, d.signature(), clientv3.WithLease(l.lease))
	if err != nil {
		return err
	}
	number := res.Header.Revision
	if err := d.await(ctx, line, key, number, timeout); err != nil {
		return err
	}
	out := lines{w: w}
	if out.write(claim{member: d.who.member(), Number: number}) != nil {
		return nil
	}
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	for {
		select {
		case <-beat.C:
			if out.beat() != nil {
				return nil
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// await waits until a key is the first in its line. patience is for how long; less than 0:
// for as long as ctx.
func (d *desk) await(ctx context.Context, line, key string, number int64, timeout time.Duration) error {
	waiting, cancel := context.WithCancel(ctx)
	if timeout >= 0 {
		waiting, cancel = context.WithTimeout(ctx, timeout)
	}
	defer cancel()
	for {
		before, err := d.own.Get(ctx, line, append(clientv3.WithLastCreate(), clientv3.WithMaxCreateRev(number-1), clientv3.WithKeysOnly())...)
		if err != nil {
			return err
		}
		if len(before.Kvs) == 0 {
			return d.stillThere(ctx, key, number)
		}
		err = d.news(waiting, string(before.Kvs[0].Key), before.Header.Revision, clientv3.WithFilterPut())
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case waiting.Err() != nil:
			return d.isTaken(ctx, line)
		case err != nil:
			return err
		}
	}
}

// stillThere makes sure that nobody else can be the first by now.
func (d *desk) stillThere(ctx context.Context, key string, number int64) error {
	res, err := d.own.Get(ctx, key, clientv3.WithKeysOnly())
	if err == nil && (len(res.Kvs) == 0 || res.Kvs[0].CreateRevision != number) {
		err = errors.New("the place in the line was lost, as the copy was not heard of for a while: try again")
	}
	return err
}

func (d *desk) isTaken(ctx context.Context, line string) error {
	c, _, err := d.first(ctx, line)
	if err != nil {
		return err
	}
	if c == nil {
		return problem{http.StatusConflict, "it was taken until now: try again"}
	}
	return problem{http.StatusConflict, fmt.Sprintf("copy %d on server %s has it", c.Copy, c.Server)}
}
