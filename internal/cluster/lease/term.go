package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// This file binds the lease of the etcd leader's server to its Raft term (docs/decisions/0129).
//
// A deposed etcd leader can acknowledge renewals until it notices the loss of its quorum, so its successor extends all leases.
// A bound lease needs no extension, because of this invariant:
//
//	While the term key of a lease holds the term T, its holder counts only those renewals that it sent before the key was
//	written, or before its member confirmed that it still led the term T.
//
// A server that reads the key in a later term therefore knows that all counted renewals were sent before that read. One TTL
// afterwards, it may delete the lease record, provided that the key has not changed.

// termPrefix is followed by the lease's ID in hexadecimal, a slash and the server's ID. The key is attached to the lease. Its value
// is the term in decimal, and 0 once the lease has been released from the term.
const termPrefix = "/argon-term/"

// termBinding is the holder's side of the binding of one lease. It is safe for concurrent use, and a nil termBinding never binds.
type termBinding struct {
	member   *etcd.Member
	client   clientv3.KV
	lease    clientv3.LeaseID
	serverID string

	mu sync.Mutex
	// leader is not nil from before the key is written until after it has been reset. term is the key's value during that time.
	leader *etcd.Leadership
	term   uint64
	// revision is the revision at which the key was last reset, or 0. It keeps a delayed write from binding the lease again.
	revision int64
}

func (b *termBinding) key() string { return fmt.Sprintf("%s%x/%s", termPrefix, b.lease, b.serverID) }

// leaderChanged returns a channel that is closed when the etcd leader changes.
func (b *termBinding) leaderChanged() <-chan struct{} {
	if b == nil {
		return nil
	}
	_, changed := b.member.Term()
	return changed
}

// bind binds the lease if this server's member leads other voters. It must not run concurrently with check. A failure only
// makes a failover slower.
func (b *termBinding) bind(ctx context.Context, timeout time.Duration) error {
	if bound, _ := b.bound(); b == nil || bound != nil {
		return nil
	}
	leader := b.member.Leadership()
	if leader == nil || leader.IsOnlyVoter() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	term, err := leader.Confirm(ctx)
	if err != nil {
		return err
	}
	b.mu.Lock()
	b.leader, b.term = leader, term
	unchanged := clientv3.Compare(clientv3.ModRevision(b.key()), "=", b.revision)
	b.mu.Unlock()
	put := clientv3.OpPut(b.key(), strconv.FormatUint(term, 10), clientv3.WithLease(b.lease))
	_, err = leader.Client.Txn(ctx).If(unchanged).Then(put).Commit()
	return err
}

// bound returns the leadership and the term to which the lease is bound, or nil.
func (b *termBinding) bound() (*etcd.Leadership, uint64) {
	if b == nil {
		return nil, 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.leader, b.term
}

// check returns nil if a renewal whose time of sending has already been taken may count. It releases the lease from a term that
// has ended, and returns errLeaseLost if that comes too late.
func (b *termBinding) check(ctx context.Context, timeout time.Duration) error {
	leader, term := b.bound()
	if leader == nil {
		return nil
	}
	read, cancel := context.WithTimeout(ctx, timeout) // If this member's disk hangs, the other voters can still commit the release.
	defer cancel()
	if confirmed, err := leader.Confirm(read); err == nil && confirmed == term {
		return nil
	}
	return b.release(ctx)
}

func (b *termBinding) release(ctx context.Context) error {
	res, err := b.client.Txn(ctx).
		If(clientv3.Compare(clientv3.LeaseValue(catalog.LeaseKey(b.serverID)), "=", b.lease)).
		Then(clientv3.OpPut(b.key(), "0", clientv3.WithLease(b.lease))).
		Commit()
	if errors.Is(err, rpctypes.ErrLeaseNotFound) || errors.Is(err, etcd.ErrConfined) || err == nil && !res.Succeeded {
		return errLeaseLost
	}
	if err != nil {
		return fmt.Errorf("release the lease from its Raft term: %w", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.leader, b.revision = nil, max(b.revision, res.Header.Revision)
	return nil
}

// outdatedLease is a lease that is bound to a term that has ended.
type outdatedLease struct {
	id       clientv3.LeaseID
	serverID string
	term     uint64
	// unchanged holds while the lease is still bound to that term.
	unchanged clientv3.Cmp
}

// outdatedLeases returns the leases whose terms had ended when it read them, oldest term first. There can be several,
// because every election extends the leases that earlier leaders have left behind.
func outdatedLeases(ctx context.Context, kv clientv3.KV) (leases []outdatedLease, _ error) {
	res, err := kv.Get(ctx, termPrefix, clientv3.WithPrefix())
	if err != nil {
		return nil, fmt.Errorf("read the terms of leases: %w", err)
	}
	for _, kv := range res.Kvs {
		key := string(kv.Key)
		if term, _ := strconv.ParseUint(string(kv.Value), 10, 64); term != 0 && term < res.Header.RaftTerm {
			unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", kv.ModRevision)
			leases = append(leases, outdatedLease{clientv3.LeaseID(kv.Lease), path.Base(key), term, unchanged})
		}
	}
	slices.SortFunc(leases, func(a, b outdatedLease) int { return cmp.Compare(a.term, b.term) })
	return leases, nil
}

// end deletes the lease's record, unless the holder has released or replaced the lease. One TTL must have passed since
// outdatedLeases returned.
func (l outdatedLease) end(ctx context.Context, kv clientv3.KV) error {
	key := catalog.LeaseKey(l.serverID)
	_, err := kv.Txn(ctx).If(l.unchanged, clientv3.Compare(clientv3.LeaseValue(key), "=", l.id)).Then(clientv3.OpDelete(key)).Commit()
	if err != nil {
		return fmt.Errorf("end the lease of server %s: %w", l.serverID, err)
	}
	return nil
}
