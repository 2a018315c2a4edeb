package membership

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// assembly is one of the cluster's two etcds as far as its members are concerned, which
// change by the same rules.
type assembly struct {
	// seat is this server's in it, config what it is started with.
	seat   *etcd.Member
	config etcd.Config
	client *clientv3.Client
	// memberID is the member that a server is by the records; 0: none.
	memberID func(*argonv1.Server) uint64
	// peerPort is where a server's member is reached by the others.
	peerPort func(*argonv1.Server) uint32
}

// peerURL is where a server's member is reached by the others.
func (a *assembly) peerURL(s *argonv1.Server) string {
	return identity.URL(s.GetAddress(), int(a.peerPort(s)))
}

// catalogAssembly is that of the etcd that keeps the catalog.
func (m *Manager) catalogAssembly(p *etcd.Session) *assembly {
	id := m.Identity()
	return &assembly{
		seat: m.Catalog, config: m.CatalogConfig(&id), client: p.Client,
		memberID: (*argonv1.Server).GetMemberId, peerPort: (*argonv1.Server).GetPeerPort,
	}
}
