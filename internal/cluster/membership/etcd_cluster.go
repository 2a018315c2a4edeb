package membership

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// etcdCluster describes the membership of the catalog etcd or the app etcd. Both change by the same
// rules.
type etcdCluster struct {
	// local is this server's member, and config is the configuration to start it with.
	local  *etcd.Member
	config etcd.Config
	client *clientv3.Client
	// memberID returns a server's recorded member ID, or 0 if it has none.
	memberID func(*argonv1.Server) uint64
	// peerPort returns the peer port of a server's member.
	peerPort func(*argonv1.Server) uint32
}

// peerURL returns the peer URL of a server's member.
func (a *etcdCluster) peerURL(s *argonv1.Server) string {
	return identity.URL(s.GetAddress(), int(a.peerPort(s)))
}

// catalogCluster returns the catalog etcd's cluster.
func (m *Manager) catalogCluster(p *etcd.Session) *etcdCluster {
	id := m.Identity()
	return &etcdCluster{
		local: m.Catalog, config: m.CatalogConfig(&id), client: p.Client,
		memberID: (*argonv1.Server).GetMemberId, peerPort: (*argonv1.Server).GetPeerPort,
	}
}
