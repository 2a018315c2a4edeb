package cluster

import (
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// maxIntroducedName is the maximum length in bytes of the name that another server may announce for
// itself in the Introduce RPC.
const maxIntroducedName = 253

// saveEndpoints persists the servers' endpoints for use when the catalog is unavailable.
func (m *Member) saveEndpoints(servers []identity.Endpoint) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil {
		return nil
	}
	return m.saveEndpointsLocked(servers)
}

func (m *Member) saveEndpointsLocked(servers []identity.Endpoint) error {
	endpoints := identity.EtcdURLs(servers)
	if slices.Equal(endpoints, m.identity.Endpoints) && slices.Equal(servers, m.identity.Servers) {
		return nil
	}
	changed := *m.identity
	changed.Endpoints, changed.Servers = endpoints, servers
	return m.saveAddressesLocked(&changed)
}

// SaveDataAddress persists this server's data address, so that the next start can listen on it
// before the catalog is available. An empty address means none.
func (m *Member) SaveDataAddress(address string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil || m.identity.DataAddress == address {
		return nil
	}
	changed := *m.identity
	changed.DataAddress = address
	return m.saveAddressesLocked(&changed)
}

// saveAddressesLocked replaces the identity with one that has other addresses. New data addresses
// take effect even if the disk is full. The caller holds m.mu.
func (m *Member) saveAddressesLocked(changed *identity.Server) error {
	m.Paths.SetAddresses(changed.DataAddress, changed.DataAddresses())
	if err := m.dir.SaveIdentity(changed); err != nil {
		return err
	}
	m.identity = changed
	return nil
}

// recordedAsConfined reports whether the given server was confined when this server last read its
// catalog record. The certificate alone is not enough, because a server that has lost the vote role
// can still present its earlier certificate.
func (m *Member) recordedAsConfined(serverID string) bool {
	for _, w := range m.currentIdentity().Servers {
		if w.ServerID == serverID {
			return w.Confined
		}
	}
	st := m.confinement.State()
	return st != nil && record.Confined(st.Servers.Get(serverID))
}

// learnEndpoint records the endpoint that a peer server has announced. byOperator is true if an
// operator supplied the peer's address. In that case, only the peer's certificate determines
// whether the peer is confined. Its saved record is ignored, because the peer may have received the
// vote role while the local server was off.
func (m *Member) learnEndpoint(news identity.Endpoint, byOperator bool) error {
	if len(news.Name) > maxIntroducedName {
		return fmt.Errorf("server %s has a name of %d bytes (limit %d)", news.ServerID, len(news.Name), maxIntroducedName)
	}
	news.Confined = news.Confined || !byOperator && m.recordedAsConfined(news.ServerID)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil || news.ServerID == m.identity.ServerID {
		return nil
	}
	all, changed := identity.MergeEndpoint(m.identity.Servers, news)
	if !changed {
		return nil
	}
	if err := m.saveEndpointsLocked(all); err != nil {
		return err
	}
	m.opts.Log.Info("learned server address", "server", news.Name, "address", news.Address)
	if news.Confined {
		return nil // A confined server is not an etcd endpoint, so there is nothing to reconnect to.
	}
	if m.session != nil {
		m.session.Client.SetEndpoints(m.endpointsLocked()...)
	}
	if m.endpointsChangedCh != nil {
		close(m.endpointsChangedCh)
		m.endpointsChangedCh = nil
	}
	return nil
}

// endpointsLocked returns the etcd endpoints to connect to: the saved ones, and this server's own
// if it runs etcd. The caller holds m.mu.
func (m *Member) endpointsLocked() []string {
	all := slices.Clone(m.identity.Endpoints)
	if own := identity.URL(m.identity.Address, m.identity.Ports.Etcd); m.RunsEtcd() && !slices.Contains(all, own) {
		all = append(all, own)
	}
	return all
}

// endpointsChanged returns a channel that is closed when this server learns a new endpoint of
// another server that is not confined.
func (m *Member) endpointsChanged() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.endpointsChangedCh == nil {
		m.endpointsChangedCh = make(chan struct{})
	}
	return m.endpointsChangedCh
}
