package appetcd

import (
	"bytes"
	"context"
	"math"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// MaxCatchUpBytes limits the past events that a watch may load when it starts at an old revision.
const MaxCatchUpBytes = 16 << 20

// compactedRevision is a start revision that makes etcd reject a watch with a "compacted" error.
const compactedRevision = -1

// ErrEventsTooLarge ends a watch stream whose next response would exceed MaxResponseBytes.
var ErrEventsTooLarge = exhausted("watch response is larger than %d MiB: read the keys again and watch from their revision",
	MaxResponseBytes>>20)

// WatchCost limits the memory that a voter spends on one watch stream. The zero value is ready to
// use and is safe for concurrent use.
//
// With the PrevKv option, etcd loads the previous value of every key in a response, and their size
// cannot be checked beforehand. WatchCost therefore removes PrevKv from requests and adds the
// previous values to responses itself.
type WatchCost struct {
	mu sync.Mutex
	// pending holds the PrevKv option of each unanswered request to create a watch, in the order of
	// the requests.
	pending []bool
	// prevKV has the IDs of the watches that asked for previous values.
	prevKV map[int64]bool
}

// Request rewrites a request to create a watch, before etcd sees it. It returns the size in bytes
// of the past events that etcd will load for the watch. If that size would exceed MaxCatchUpBytes,
// Request makes the watch fail with a "compacted" error. Clients respond to that error by reading
// the keys again.
func (c *WatchCost) Request(history backend.Backend, r *etcdserverpb.WatchCreateRequest) int {
	c.mu.Lock()
	c.pending = append(c.pending, r.GetPrevKv())
	c.mu.Unlock()
	r.PrevKv = false
	r.Fragment = false // etcd takes quadratic time to split a response, and MaxResponseBytes limits it anyway.
	// Remove unknown and duplicate filters, because etcd allocates memory for every filter in the
	// request.
	r.Filters = slices.DeleteFunc(r.Filters, func(f etcdserverpb.WatchCreateRequest_FilterType) bool {
		return f != etcdserverpb.WatchCreateRequest_NOPUT && f != etcdserverpb.WatchCreateRequest_NODELETE
	})
	slices.Sort(r.Filters)
	r.Filters = slices.Compact(r.Filters)
	if r.GetStartRevision() <= 0 {
		return 0
	}
	loaded := catchUpBytes(history, r)
	if loaded > MaxCatchUpBytes {
		r.StartRevision = compactedRevision
		return 0
	}
	return loaded
}

// catchUpBytes returns the size of the past events that etcd would load for a watch that starts at
// an old revision. It does not copy the events.
func catchUpBytes(history backend.Backend, r *etcdserverpb.WatchCreateRequest) int {
	from := mvcc.RevToBytes(mvcc.Revision{Main: r.GetStartRevision()}, mvcc.NewRevBytes())
	to := mvcc.RevToBytes(mvcc.Revision{Main: math.MaxInt64}, mvcc.NewRevBytes())
	tx := history.ConcurrentReadTx()
	tx.RLock()
	defer tx.RUnlock()
	revisions, changes := tx.UnsafeRange(schema.Key, from, to, 0)
	total := 0
	var newest []byte
	for i, encoded := range changes {
		// Skip duplicates. After a commit, etcd's cached read buffer repeats changes that are
		// already in the database file.
		if bytes.Compare(revisions[i], newest) <= 0 {
			continue
		}
		newest = revisions[i]
		// The key is the first field of an encoded KeyValue, after a tag of one byte.
		key, _ := protowire.ConsumeBytes(encoded[min(1, len(encoded)):])
		if order := bytes.Compare(key, r.GetKey()); order == 0 || order > 0 && bytes.Compare(key, r.GetRangeEnd()) < 0 {
			total += len(encoded) + keyCost
		}
	}
	return total
}

// Response adds the requested previous values to a response before it is sent. It returns
// ErrEventsTooLarge if the result exceeds MaxResponseBytes.
func (c *WatchCost) Response(ctx context.Context, store mvcc.ReadView, r *etcdserverpb.WatchResponse) error {
	remaining := MaxResponseBytes - proto.Size(r)
	if c.wantsPrevKV(r) {
		r.Events = slices.Clone(r.Events) // other watches share the events
		for i, e := range r.Events {
			if remaining < 0 {
				break
			}
			r.Events[i] = &mvccpb.Event{Type: e.GetType(), Kv: e.GetKv(), PrevKv: previous(ctx, store, e)}
			remaining -= proto.Size(r.Events[i].GetPrevKv())
		}
	}
	if remaining < 0 {
		return ErrEventsTooLarge
	}
	return nil
}

// wantsPrevKV reports whether the watch that response r belongs to asked for previous values. If r
// reports that a watch was created or canceled, wantsPrevKV also updates the set of such watches.
func (c *WatchCost) wantsPrevKV(r *etcdserverpb.WatchResponse) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.GetCreated() && len(c.pending) > 0 {
		if c.prevKV == nil {
			c.prevKV = map[int64]bool{}
		}
		c.prevKV[r.GetWatchId()], c.pending = c.pending[0], c.pending[1:]
	}
	if r.GetCanceled() {
		delete(c.prevKV, r.GetWatchId())
	}
	return c.prevKV[r.GetWatchId()]
}

// previous returns the value that an event replaced. Like etcd, it returns nil if that value has
// been compacted.
func previous(ctx context.Context, store mvcc.ReadView, e *mvccpb.Event) *mvccpb.KeyValue {
	kv := e.GetKv()
	if e.GetType() == mvccpb.Event_PUT && kv.GetCreateRevision() == kv.GetModRevision() {
		return nil
	}
	res, err := store.Range(ctx, kv.GetKey(), nil, mvcc.RangeOptions{Rev: kv.GetModRevision() - 1})
	if err != nil || len(res.KVs) == 0 {
		return nil
	}
	return res.KVs[0]
}
