package lease

import (
	"context"
	"errors"
	"path"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdlease "go.etcd.io/etcd/server/v3/lease"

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
	all, err := leader.Embedded.Server.LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{})
	if err != nil {
		return nil, false
	}
	for _, l := range all.GetLeases() { // etcd sorts the leases by expiry.
		if member.Leading() != leader { // A follower would forward each request.
			break
		}
		res, err := leader.Embedded.Server.LeaseTimeToLive(ctx, &etcdserverpb.LeaseTimeToLiveRequest{ID: l.GetID(), Keys: true})
		if errors.Is(err, etcdlease.ErrLeaseNotFound) {
			continue
		}
		if err != nil || time.Duration(res.GetTTL())*time.Second >= left {
			break
		}
		for _, key := range res.GetKeys() {
			if string(key) != LeaderKey { // The only other key is the lease record, which ends in the server's ID.
				serverIDs = append(serverIDs, path.Base(string(key)))
			}
		}
	}
	return serverIDs, true
}
