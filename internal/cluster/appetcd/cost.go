package appetcd

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// etcd builds each response entirely in memory and does not limit its size. Before a voter runs a
// request, it therefore measures how much data the request would load (docs/decisions/0069).

const (
	// MaxResponseBytes limits the data that one request may load.
	MaxResponseBytes = 4 << 20
	// maxOperations limits the comparisons and operations of a transaction, including nested ones.
	// etcd's default allows 3 x 128.
	maxOperations = 512
	// maxReadsPerKey limits how often a transaction may read the same key. A transaction's response
	// size is estimated before the transaction runs. A concurrent write, or a write in the
	// transaction itself, can make the response larger than the estimate. This limit bounds that
	// excess.
	maxReadsPerKey = 4
	// entryOverhead is the encoded size of a key's revisions, version and lease.
	entryOverhead = 32
	// valuePage and keyPage are the page sizes, in keys, that are used to measure how much data a
	// read would load. valuePage applies if the read includes values, and keyPage applies if it
	// returns only keys.
	valuePage, keyPage = 8, 1024
)

// ErrResponseTooLarge reports a request that would load more than MaxResponseBytes.
var ErrResponseTooLarge = status.Errorf(codes.ResourceExhausted,
	"request reads more than %d MiB: use a limit or a narrower range", MaxResponseBytes>>20)

var (
	errTooManyOperations = status.Errorf(codes.InvalidArgument, "transaction has more than %d comparisons and operations", maxOperations)
	errRepeatedReads     = status.Errorf(codes.InvalidArgument,
		"transaction reads a key more than %d times, which exceeds the limit", maxReadsPerKey)
)

// footprint lists the key ranges that an etcd request loads into memory. For a transaction, it
// includes both the success and the failure branch.
type footprint struct {
	// reads holds the request's range reads, whose results stay in memory until the response is
	// sent. The "scans" field holds the transaction's comparisons of app data, which load values too.
	reads, scans []*etcdserverpb.RangeRequest
	// walks holds the counts and deletions of key ranges. They load nothing, but visit each key in etcd's index, and in a
	// transaction that writes, all other writes wait for that.
	walks []*etcdserverpb.RangeRequest
	// deletions holds the key ranges that the request deletes.
	deletions  []*etcdserverpb.RangeRequest
	operations int
}

func footprintOf(request any) *footprint {
	f := &footprint{}
	walk(request, func(part any) {
		f.operations++
		switch r := part.(type) {
		case *etcdserverpb.RangeRequest:
			if !r.GetCountOnly() {
				f.reads = append(f.reads, r)
			} else if len(r.GetRangeEnd()) > 0 {
				f.walks = append(f.walks, r)
			}
		case *etcdserverpb.PutRequest:
			if r.GetPrevKv() || r.GetIgnoreValue() { // IgnoreValue writes the old value again
				f.reads = append(f.reads, &etcdserverpb.RangeRequest{Key: r.GetKey()})
			}
		case *etcdserverpb.DeleteRangeRequest:
			keys := &etcdserverpb.RangeRequest{Key: r.GetKey(), RangeEnd: r.GetRangeEnd()}
			if len(r.GetRangeEnd()) > 0 {
				f.deletions = append(f.deletions, keys)
			}
			if r.GetPrevKv() {
				f.reads = append(f.reads, keys)
			} else if len(r.GetRangeEnd()) > 0 {
				f.walks = append(f.walks, keys)
			}
		case *etcdserverpb.Compare:
			if len(r.GetRangeEnd()) > 0 || bytes.HasPrefix(r.GetKey(), []byte(dataPrefix)) {
				f.scans = append(f.scans, &etcdserverpb.RangeRequest{Key: r.GetKey(), RangeEnd: r.GetRangeEnd()})
			}
		}
	})
	return f
}

// walk calls visit with a request and, for a transaction, with everything nested in it.
func walk(request any, visit func(any)) {
	visit(request)
	txn, ok := request.(*etcdserverpb.TxnRequest)
	if !ok {
		return
	}
	for _, c := range txn.GetCompare() {
		visit(c)
	}
	for _, branch := range [][]*etcdserverpb.RequestOp{txn.GetSuccess(), txn.GetFailure()} {
		for _, op := range branch {
			switch op := op.GetRequest().(type) {
			case *etcdserverpb.RequestOp_RequestRange:
				visit(op.RequestRange)
			case *etcdserverpb.RequestOp_RequestPut:
				visit(op.RequestPut)
			case *etcdserverpb.RequestOp_RequestDeleteRange:
				visit(op.RequestDeleteRange)
			case *etcdserverpb.RequestOp_RequestTxn:
				walk(op.RequestTxn, visit)
			default:
				visit(op)
			}
		}
	}
}

// small reports whether the request returns at most two values, compares at most two, and covers no range. Such a
// request never exceeds the size limit.
func (f *footprint) small() bool {
	isRange := func(r *etcdserverpb.RangeRequest) bool { return len(r.GetRangeEnd()) > 0 }
	return len(f.reads) <= 2 && len(f.scans) <= 2 && len(f.walks) == 0 &&
		!slices.ContainsFunc(f.reads, isRange) && !slices.ContainsFunc(f.scans, isRange)
}

// repeatsReads reports whether any key is included in more than maxReadsPerKey of the reads.
func repeatsReads(reads []*etcdserverpb.RangeRequest) bool {
	ranges := make([]keyRange, len(reads))
	for i, r := range reads {
		if ranges[i] = (keyRange{r.GetKey(), r.GetRangeEnd()}); bytes.Compare(r.GetRangeEnd(), r.GetKey()) <= 0 {
			ranges[i].end = append(slices.Clip(r.GetKey()), 0) // a single key
		}
	}
	return greatestOverlap(ranges) > maxReadsPerKey
}

// CheckCost rejects a request that would load too much app data into the memory of an etcd member.
// store is that member's key-value store. CheckCost accepts all other requests. Errors are gRPC
// statuses.
func CheckCost(ctx context.Context, store mvcc.ReadView, request any) error {
	f := footprintOf(request)
	switch {
	case f.operations > maxOperations:
		return errTooManyOperations
	case f.small():
		return nil
	case repeatsReads(slices.Concat(f.reads, f.walks)), repeatsReads(f.scans):
		return errRepeatedReads
	}
	remaining := MaxResponseBytes
	for _, r := range append(f.reads, f.scans...) {
		if !bytes.HasPrefix(r.GetKey(), []byte(dataPrefix)) {
			continue
		}
		loaded, err := measure(ctx, store, r, remaining)
		if err != nil {
			return status.Errorf(codes.Unavailable, "estimate the size of the etcd response: %v", err)
		}
		if remaining -= loaded; remaining < 0 {
			return ErrResponseTooLarge
		}
	}
	return checkDeletions(ctx, store, f.deletions)
}

// checkDeletions enforces MaxDeletedKeys. It exempts the deletion of a whole app by Remove, whose keys nothing watches.
func checkDeletions(ctx context.Context, store mvcc.ReadView, deletions []*etcdserverpb.RangeRequest) error {
	remaining := MaxDeletedKeys
	for _, r := range deletions {
		if _, rest := splitKey(r.GetKey()); rest == "" {
			continue
		}
		keys, err := store.Range(ctx, r.GetKey(), r.GetRangeEnd(), mvcc.RangeOptions{CountOnly: true})
		if err != nil {
			return status.Errorf(codes.Unavailable, "count the keys to delete: %v", err)
		}
		if remaining -= keys.Count; remaining < 0 {
			return errDeletesTooMany
		}
	}
	return nil
}

// measure returns the number of bytes that etcd would load for a range read. It stops counting once
// the total exceeds the "remaining" argument.
func measure(ctx context.Context, store mvcc.ReadView, r *etcdserverpb.RangeRequest, remaining int) (loaded int, err error) {
	options := mvcc.RangeOptions{Limit: valuePage, Rev: min(r.GetRevision(), store.Rev())}
	if r.GetKeysOnly() && r.GetSortTarget() != etcdserverpb.RangeRequest_VALUE {
		options.Limit, options.FastKeysOnly = keyPage, true
	}
	limit, end := effectiveLimit(r), r.GetRangeEnd()
	if len(end) == 0 {
		end = nil // etcd's store treats nil as a single key, but an empty non-nil end as all following keys
	}
	for from, count := r.GetKey(), int64(0); loaded <= remaining; {
		page, err := store.Range(ctx, from, end, options)
		if errors.Is(err, mvcc.ErrCompacted) {
			return 0, nil // etcd reports the compaction when it runs the request
		}
		if err != nil {
			return 0, err
		}
		for _, kv := range page.KVs {
			loaded += len(kv.Key) + len(kv.Value) + entryOverhead
			if count++; count == limit {
				return loaded, nil
			}
		}
		if int64(len(page.KVs)) < options.Limit {
			break
		}
		from = append(bytes.Clone(page.KVs[len(page.KVs)-1].Key), 0)
	}
	return loaded, nil
}

// effectiveLimit returns the maximum number of keys that etcd loads for a read, or 0 if there is no
// maximum. The request's limit does not help for a sorted or filtered read, because etcd loads the
// whole range before it applies the limit.
func effectiveLimit(r *etcdserverpb.RangeRequest) int64 {
	byKey := r.GetSortOrder() == etcdserverpb.RangeRequest_NONE ||
		r.GetSortTarget() == etcdserverpb.RangeRequest_KEY && r.GetSortOrder() == etcdserverpb.RangeRequest_ASCEND
	if !byKey || r.GetMinModRevision()|r.GetMaxModRevision()|r.GetMinCreateRevision()|r.GetMaxCreateRevision() != 0 {
		return 0
	}
	return r.GetLimit()
}
