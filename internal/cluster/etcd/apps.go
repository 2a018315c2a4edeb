package etcd

import (
	"context"
	"slices"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// AppPeerPort and AppPort are the app etcd's TCP ports for peers and for clients.
const AppPeerPort, AppPort = 7444, 7445

// AppQuota is the storage quota of all apps together, in bytes.
const AppQuota = 1 << 30

// AppClient holds the client of the app etcd, which is created on first use.
type AppClient struct {
	// Paths chooses between the addresses of the app etcd's members. It may be nil.
	Paths *multipath.Monitor

	mu     sync.Mutex
	client *clientv3.Client
}

// Connect returns the client, creating it or updating its endpoints as needed.
func (k *AppClient) Connect(creds *pki.Credentials, endpoints []string) (_ *clientv3.Client, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.client == nil {
		k.client, err = NewClient(creds, endpoints, nil, k.Paths)
	} else if !slices.Equal(k.client.Endpoints(), endpoints) {
		k.client.SetEndpoints(endpoints...)
	}
	return k.client, err
}

// UpdateEndpoints updates the client's endpoints, if the client exists.
func (k *AppClient) UpdateEndpoints(endpoints []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.client != nil && len(endpoints) > 0 && !slices.Equal(k.client.Endpoints(), endpoints) {
		k.client.SetEndpoints(endpoints...)
	}
}

// Current returns the client, or nil if it has not been created.
func (k *AppClient) Current() *clientv3.Client {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.client
}

// Close closes the client, if one was created.
func (k *AppClient) Close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.client == nil {
		return nil
	}
	return k.client.Close()
}

// RequestAppEtcd chooses the voter that will bootstrap the app etcd, and records that choice in the
// catalog. It does nothing if the app etcd already exists, or if a voter that is still alive has
// already been chosen.
func RequestAppEtcd(ctx context.Context, store *catalog.Store, st *catalog.State) error {
	begins := func(c *argonv1.Cluster) bool {
		return slices.ContainsFunc(c.GetAppEtcd().GetMembers(), func(one *argonv1.AppEtcdMember) bool {
			return one.GetMemberId() != 0 || st.Leases.Get(one.GetServerId()) != nil
		})
	}
	var first string
	for id, s := range st.Servers.All() {
		if !DoesNotVote(s) && st.Leases.Get(id) != nil && (first == "" || id < first) {
			first = id
		}
	}
	if first == "" || begins(st.Cluster) {
		return nil
	}
	_, err := store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if !begins(c) {
			c.AppEtcd = &argonv1.AppEtcd{Id: catalog.NewID(), Members: []*argonv1.AppEtcdMember{{ServerId: first}}}
		}
	})
	return err
}

// DoesNotVote reports whether a server is currently not a voter of the catalog etcd.
func DoesNotVote(s *argonv1.Server) bool {
	return s.GetVoterRole() != argonv1.VoterRole_VOTER_ROLE_VOTER
}
