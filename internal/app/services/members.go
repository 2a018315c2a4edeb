package services

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

type memberList struct {
	Members []member `json:"members"`
}

// serveMembers serves /members, the list of live instances that have used their socket.
func (d *backend) serveMembers(w http.ResponseWriter, r *http.Request, rest string) error {
	if rest != "" {
		return httpError{http.StatusNotFound, "not found; use /members to list all instances"}
	}
	if r.Method != http.MethodGet {
		return wrongMethod(r, "GET")
	}
	if _, err := d.awaitSession(r.Context()); err != nil { // ensures that the caller is listed
		return err
	}
	if r.URL.Query().Has("follow") {
		return d.follow(w, r, memberPrefix, d.members)
	}
	list, _, err := d.members(r.Context())
	if err != nil {
		return err
	}
	reply(w, http.StatusOK, list)
	return nil
}

func (d *backend) members(ctx context.Context) (any, int64, error) {
	res, err := d.internal.Get(ctx, memberPrefix, clientv3.WithPrefix())
	if err != nil {
		return nil, 0, err
	}
	list := memberList{Members: []member{}}
	for _, kv := range res.Kvs {
		var m member
		if err := json.Unmarshal(kv.Value, &m); err != nil {
			return nil, 0, fmt.Errorf("decode app member entry: %w", err)
		}
		list.Members = append(list.Members, m)
	}
	slices.SortFunc(list.Members, func(a, b member) int { return cmp.Compare(a.Instance, b.Instance) })
	return list, res.Header.Revision, nil
}

// follow calls the "read" function and streams its result, initially and whenever the result
// changes.
func (d *backend) follow(w http.ResponseWriter, r *http.Request, prefix string, read func(context.Context) (any, int64, error)) error {
	ctx, out, last := r.Context(), jsonStream{w: w}, ""
	for {
		now, revision, err := read(ctx)
		if err != nil {
			return out.finish(err)
		}
		text, err := json.Marshal(now)
		if err != nil {
			return out.finish(err)
		}
		if string(text) != last {
			if out.write(now) != nil {
				return nil
			}
			last = string(text)
		}
		if err := d.awaitChange(ctx, prefix, revision, clientv3.WithPrefix()); err != nil {
			return out.finish(err)
		}
	}
}

// awaitChange waits until key has changed after revision.
func (d *backend) awaitChange(ctx context.Context, key string, revision int64, options ...clientv3.OpOption) error {
	return d.awaitEvent(ctx, key, revision, func(*clientv3.Event) bool { return true }, options...)
}

// awaitEvent is like awaitChange, but waits only for events that satisfy the "awaited" predicate.
func (d *backend) awaitEvent(
	ctx context.Context, key string, revision int64, awaited func(*clientv3.Event) bool, options ...clientv3.OpOption,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for res := range d.internal.Watch(ctx, key, append(options, clientv3.WithRev(revision+1))...) {
		switch {
		case res.CompactRevision > 0, slices.ContainsFunc(res.Events, awaited):
			return nil
		case res.Err() != nil:
			return res.Err()
		}
	}
	return cmp.Or(ctx.Err(), error(rpctypes.ErrNoLeader))
}
