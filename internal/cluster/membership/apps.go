package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// This file manages the app etcd. App data is kept in this second etcd so that no app can fill or
// overload the catalog (docs/decisions/0044). The app etcd is bootstrapped on first use. Its
// members are chosen from the catalog's voters, by the same rules by which the voters are chosen.
// Its membership changes only while the set of voters is stable.

// appEtcdPollInterval is the time between checks of whether the app etcd has started.
const appEtcdPollInterval = time.Second

// AppMember returns a server's member of the app etcd, or nil if it has none.
func AppMember(c *argonv1.Cluster, serverID string) *argonv1.AppEtcdMember {
	for _, one := range c.GetAppEtcd().GetMembers() {
		if one.GetServerId() == serverID {
			return one
		}
	}
	return nil
}

// appEtcdEndpoints returns the client URLs of the app etcd. It returns none before the etcd is
// bootstrapped.
func appEtcdEndpoints(st *catalog.State) []string {
	var urls []string
	for _, one := range st.Cluster.GetAppEtcd().GetMembers() {
		if s := st.Servers.Get(one.GetServerId()); s != nil && one.GetMemberId() != 0 && !one.GetLearner() {
			urls = append(urls, identity.URL(s.GetAddress(), etcd.AppPort))
		}
	}
	return urls
}

// AppClient returns a client of the app etcd. The first call in a cluster bootstraps that etcd and
// waits for it. The client is closed when the member stops.
func (m *Manager) AppClient(ctx context.Context, view *catalog.View) (*clientv3.Client, error) {
	p, err := m.Session()
	if err != nil {
		return nil, err
	}
	for {
		changed := view.Changed()
		if st := view.State(); st != nil {
			if endpoints := appEtcdEndpoints(st); len(endpoints) > 0 {
				return p.Apps.Connect(p.Credentials, endpoints)
			}
			if err := p.RequestAppEtcd(ctx, st); err != nil {
				return nil, err
			}
		}
		select {
		case <-changed:
		case <-time.After(appEtcdPollInterval):
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for app etcd: %w", ctx.Err())
		}
	}
}

// appCluster returns a description of the app etcd's membership, or nil if the app etcd has not
// been bootstrapped.
func (m *Manager) appCluster(p *etcd.Session, st *catalog.State) (*etcdCluster, error) {
	endpoints := appEtcdEndpoints(st)
	if len(endpoints) == 0 {
		return nil, nil
	}
	client, err := p.Apps.Connect(p.Credentials, endpoints)
	if err != nil {
		return nil, err
	}
	return &etcdCluster{
		local: m.Apps, config: m.appEtcdConfig(st), client: client,
		memberID: func(s *argonv1.Server) uint64 { return AppMember(st.Cluster, s.GetMeta().GetId()).GetMemberId() },
		peerPort: func(*argonv1.Server) uint32 { return etcd.AppPeerPort },
	}, nil
}

func (m *Manager) appEtcdConfig(st *catalog.State) etcd.Config {
	id, keys := m.Identity(), st.Cluster.GetAppEtcd().GetId()
	c := m.CatalogConfig(&id)
	c.ClusterID, c.Data, c.Quota = keys, m.Dir.AppData(keys), etcd.AppQuota
	m.Access.ProtectApps(&c)
	c.Ports.Peer, c.Ports.Etcd = etcd.AppPeerPort, etcd.AppPort
	c.Peers = id.ServerID + "=" + identity.URL(id.Address, etcd.AppPeerPort)
	c.Services = nil
	return c
}

// appClusterIfStable returns a description of the app etcd's membership, for the leader to
// reconcile. It returns nil while the catalog's voters are changing, because the app etcd's members
// are chosen from those voters.
func (m *Manager) appClusterIfStable(p *etcd.Session, st *catalog.State) (*etcdCluster, error) {
	voters := 0
	for s := range st.Servers.Values() {
		switch s.GetVoterRole() {
		case argonv1.VoterRole_VOTER_ROLE_VOTER:
			voters++
		case argonv1.VoterRole_VOTER_ROLE_LEARNER:
			return nil, nil
		}
	}
	if record.VotersWanted(voters) != voters {
		return nil, nil
	}
	return m.appCluster(p, st)
}

// recordAppMembers stores the list of app etcd members in the cluster record. Each server then
// starts or stops its own etcd member to match that list.
func (l *voterLeader) recordAppMembers(ctx context.Context, st *catalog.State, members []member) error {
	var all []*argonv1.AppEtcdMember
	for _, m := range members {
		if m.server != "" {
			all = append(all, &argonv1.AppEtcdMember{ServerId: m.server, MemberId: m.id, Learner: m.learner})
		}
	}
	slices.SortFunc(all, func(a, b *argonv1.AppEtcdMember) int { return cmp.Compare(a.GetServerId(), b.GetServerId()) })
	id := st.Cluster.GetAppEtcd().GetId()
	if proto.Equal(st.Cluster.GetAppEtcd(), &argonv1.AppEtcd{Id: id, Members: all}) {
		return nil
	}
	_, err := l.session.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if c.GetAppEtcd().GetId() == id {
			c.AppEtcd.Members = all
		}
	})
	return err
}

// followAppEtcd starts or stops this server's member of the app etcd to match the cluster record.
func (m *Manager) followAppEtcd(ctx context.Context, p *etcd.Session, st *catalog.State) error {
	id := st.Cluster.GetAppEtcd().GetId()
	if id == "" {
		return nil
	}
	endpoints := appEtcdEndpoints(st)
	p.Apps.UpdateEndpoints(endpoints)
	config, own := m.appEtcdConfig(st), AppMember(st.Cluster, p.Identity.ServerID)
	if own != nil && own.GetMemberId() == 0 {
		return m.bootstrapAppEtcd(ctx, p, config)
	}
	if err := m.startExistingAppEtcd(ctx, st, config); err != nil {
		return err
	}
	if running, _ := m.Apps.ID(); running == 0 && own == nil || len(endpoints) == 0 {
		return nil
	}
	a, err := m.appCluster(p, st) // This also creates the client that maintenance uses.
	if err != nil {
		return err
	}
	return a.followRecord(ctx, p, st)
}

// startExistingAppEtcd starts this server's member of the app etcd from its existing data. It is
// called when the daemon starts. It is called again if the app etcd has no leader and other
// servers' addresses have changed.
func (m *Manager) startExistingAppEtcd(ctx context.Context, st *catalog.State, config etcd.Config) error {
	running, _ := m.Apps.ID()
	if running != 0 && !m.Apps.Leaderless() {
		return nil
	}
	if known, err := etcd.HasData(config.Data); err != nil || !known {
		return err
	}
	urls := map[string]string{}
	for id, s := range st.Servers.All() {
		urls[id] = identity.URL(s.GetAddress(), etcd.AppPeerPort)
	}
	if running != 0 && maps.Equal(urls, m.appURLs) {
		return nil
	}
	m.Apps.Stop()
	if err := etcd.ReaddressMembers(config.Data, urls); err != nil {
		return err
	}
	m.appURLs = urls
	return m.Apps.Start(context.WithoutCancel(ctx), config)
}

// bootstrapAppEtcd starts the app etcd with a single member, and records that member's ID in the
// catalog. No client connects until the ID is recorded.
//
// The ID is recorded only once etcd is ready, and any data from an earlier attempt is discarded.
// This is because an etcd that was stopped before it persisted its first member can never elect a
// leader.
func (m *Manager) bootstrapAppEtcd(ctx context.Context, p *etcd.Session, config etcd.Config) error {
	running, _ := m.Apps.ID()
	if running == 0 {
		if err := etcd.RemoveData(config.Data); err != nil {
			return err
		}
		if err := m.Apps.Start(context.WithoutCancel(ctx), config); err != nil {
			return err
		}
		running, _ = m.Apps.ID()
	}
	select {
	case <-m.Apps.Ready():
	case <-time.After(etcd.MemberTimeout):
		return errors.New("app etcd is not ready yet")
	case <-ctx.Done():
		return ctx.Err()
	}
	mine := false
	_, err := p.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		one := AppMember(c, p.Identity.ServerID)
		if mine = one != nil && c.GetAppEtcd().GetId() == config.ClusterID; mine && one.GetMemberId() == 0 {
			one.MemberId = running
		}
	})
	if err != nil || mine {
		return err
	}
	return m.Apps.Remove() // Another server was chosen to bootstrap the app etcd, so discard this member.
}

// HasKeys reports whether an app has stored any key. It does not start the app etcd.
func (m *Manager) HasKeys(ctx context.Context, view *catalog.View, appID string) (bool, error) {
	if view.State().Cluster.GetAppEtcd() == nil {
		return false, nil
	}
	client, err := m.AppClient(ctx, view)
	if err != nil {
		return false, err
	}
	return appetcd.Exist(ctx, client, appID)
}
