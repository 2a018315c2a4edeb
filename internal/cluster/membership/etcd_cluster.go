package membership

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// etcdCluster describes the membership of either the catalog etcd or the app etcd. Membership
// changes follow the same rules in the two etcds.
type etcdCluster struct {
	// local is this server's member of the etcd cluster. The "config" field is the configuration
	// with which that member is started.
	local  *etcd.Member
	config etcd.Config
	client *clientv3.Client
	// memberID returns the etcd member ID that the catalog records for a server, or 0 if there is
	// none.
	memberID func(*argonv1.Server) uint64
	// peerPort returns the peer port of a server's etcd member.
	peerPort func(*argonv1.Server) uint32
}

// peerURL returns the peer URL of a server's etcd member.
func (a *etcdCluster) peerURL(s *argonv1.Server) string {
	return identity.URL(s.GetAddress(), int(a.peerPort(s)))
}

// catalogCluster returns a description of the catalog etcd's membership.
func (m *Manager) catalogCluster(p *etcd.Session) *etcdCluster {
	id := m.Identity()
	return &etcdCluster{
		local: m.Catalog, config: m.CatalogConfig(&id), client: p.Client,
		memberID: (*argonv1.Server).GetMemberId, peerPort: (*argonv1.Server).GetPeerPort,
	}
}
