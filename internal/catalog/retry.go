package catalog

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file retries writes that reached a voter while its etcd member was stopping, which happens
// after a change of voters. The etcd client retries reads automatically but never writes, because
// the member may have proposed the write before it stopped.

// stoppedPause is the pause before a write is sent to the next voter.
const stoppedPause = 25 * time.Millisecond

// ErrIndeterminate reports that a change may or may not have been committed.
var ErrIndeterminate = errors.New("a voter stopped while the change was being committed, and its outcome is unknown")

// retryStopped calls write, and retries for up to requestTimeout while write fails because a voter
// is stopping. The write must be safe to repeat. The result "interrupted" is the first error that a
// stopping voter caused, or nil. The result err is the error of the last attempt.
func retryStopped(ctx context.Context, write func(context.Context) error) (interrupted, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		if err = write(ctx); !errors.Is(err, rpctypes.ErrStopped) {
			return interrupted, err
		}
		if interrupted == nil {
			interrupted = err
		}
		if backoff.Sleep(ctx, stoppedPause) != nil {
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
