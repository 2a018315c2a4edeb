package catalog

import (
	"bytes"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file retries writes that were sent to a voter that has gone away. The voter may have crashed,
// lost its link, or stopped its etcd member after a change of voters. The etcd client retries reads
// automatically but never writes, because the member may already have proposed the write. Package
// cluster/etcd reports all these cases as rpctypes.ErrStopped.

// retryPause is the pause before a write is sent to the next voter.
const retryPause = 25 * time.Millisecond

// ErrIndeterminate reports that a change may or may not have been committed.
var ErrIndeterminate = errors.New("a voter became unavailable while the change was being committed, and its outcome is unknown")

// retryWrite calls write, and retries for up to requestTimeout while write fails because a voter has
// gone away. The write must be safe to repeat. The result "interrupted" is the first such error, or
// nil. The result err is the error of the last attempt.
func retryWrite(ctx context.Context, write func(context.Context) error) (interrupted, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		if err = write(ctx); !errors.Is(err, rpctypes.ErrStopped) {
			return interrupted, err
		}
		if interrupted == nil {
			interrupted = err
		}
		if backoff.Sleep(ctx, retryPause) != nil {
			return interrupted, err
		}
	}
}

// committedBefore reports whether a retried transaction failed only because an earlier attempt had
// already been committed. It also returns the revision of that commit, or 0 if the transaction
// contains only deletions. The "found" slice holds the current value of each precondition's key, in
// order.
func committedBefore(changes []change, found []*mvccpb.KeyValue) (revision int64, ok bool) {
	for _, c := range changes {
		guarded := found[:len(c.guards)]
		found = found[len(c.guards):]
		if c.key == "" || len(c.ops) == 0 {
			continue
		}
		// In each change, the first precondition and the first operation refer to the key of the
		// record itself.
		now, op := guarded[0], c.ops[0]
		switch {
		case op.IsDelete() && now == nil:
		case op.IsDelete(), now == nil, now.ModRevision == c.guards[0].revision, string(now.Value) != string(op.ValueBytes()):
			return 0, false
		case revision != 0 && revision != now.ModRevision:
			return 0, false
		default:
			revision = now.ModRevision
		}
		ok = true
	}
	return revision, ok
}

// maxHistoryReads limits the versions of a record that overtaken reads.
const maxHistoryReads = 16

// overtaken reports whether the history of a change's record proves that other writers came first. An interrupted
// attempt then was not committed and never will be, so it is an ordinary conflict.
func overtaken(ctx context.Context, e etcd, c change) bool {
	if c.key == "" || len(c.ops) == 0 {
		return false
	}
	var revision int64 // 0 reads the latest version.
	for range maxHistoryReads {
		res, err := e.Get(ctx, c.key, clientv3.WithRev(revision))
		switch {
		case err != nil || len(res.Kvs) == 0:
			return false
		case res.Kvs[0].ModRevision == c.guards[0].revision:
			return revision != 0
		case bytes.Equal(res.Kvs[0].Value, c.ops[0].ValueBytes()):
			return false
		}
		revision = res.Kvs[0].ModRevision - 1
	}
	return false
}
