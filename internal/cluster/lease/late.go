package lease

import (
	"context"
	"errors"
	"iter"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdlease "go.etcd.io/etcd/server/v3/lease"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// Late returns the IDs of the servers whose leases have less than the given time left, which etcd
// rounds down to whole seconds. Only the etcd leader tracks that time, so ok is false on any other
// member. The result may be incomplete if the leader changes.
func Late(ctx context.Context, member *etcd.Member, left time.Duration) (serverIDs []string, ok bool) {
	leader := member.Leading()
	if leader == nil {
		return nil, false
	}
	for l := range lateLeases(ctx, member, leader, left) {
		for _, key := range l.GetKeys() {
			if id, isRecord := strings.CutPrefix(string(key), catalog.LeaseKey("")); isRecord {
				serverIDs = append(serverIDs, id)
			}
		}
	}
	return serverIDs, true
}

// lateLeases yields the leases that have less than the given time left, the earliest first.
func lateLeases(
	ctx context.Context, member *etcd.Member, leader *etcd.Server, left time.Duration,
) iter.Seq[*etcdserverpb.LeaseTimeToLiveResponse] {
	return func(yield func(*etcdserverpb.LeaseTimeToLiveResponse) bool) {
		all, _ := leader.Embedded.Server.LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{}) // An error means that none is known.
		for _, l := range all.GetLeases() {                                                   // etcd sorts the leases by expiry.
			if member.Leading() != leader { // A follower would forward each request.
				return
			}
			res, err := timeToLive(ctx, leader, l.GetID())
			if errors.Is(err, etcdlease.ErrLeaseNotFound) {
				continue
			}
			if err != nil || seconds(res.GetTTL()) >= left {
				return
			}
			if res.GetGrantedTTL() > 1 && !yield(res) { // A lease of one second always has less than that left.
				return
			}
		}
	}
}

func timeToLive(ctx context.Context, leader *etcd.Server, id int64) (*etcdserverpb.LeaseTimeToLiveResponse, error) {
	return leader.Embedded.Server.LeaseTimeToLive(ctx, &etcdserverpb.LeaseTimeToLiveRequest{ID: id, Keys: true})
}

func seconds(n int64) time.Duration { return time.Duration(n) * time.Second }
