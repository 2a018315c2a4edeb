package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file: a second etcd, for what programs keep, so that no program can fill the catalog
// or keep it busy (docs/decisions/). It begins when a program first wants it, and follows the
// catalog's voters: by the same rules, and only while those do not change themselves.

const (
	// KeysPeerPort is the TCP port for its members, KeysPort that for its clients.
	KeysPeerPort, KeysPort = 7444, 7445
	// keysQuota is how much all programs may keep, in bytes.
	keysQuota = 1 << 30
	// keysPause is between two looks at whether it has begun.
	keysPause = time.Second
)

func (d directory) keys(id string) string { return filepath.Join(d.path("keys"), id) }

// keysMember is a server's part in the programs' etcd; nil if it has none.
func keysMember(c *argonv1.Cluster, serverID string) *argonv1.AppEtcdMember {
	for _, one := range c.GetAppEtcd().GetMembers() {
		if one.GetServerId() == serverID {
			return one
		}
	}
	return nil
}

// keysEndpoints is where clients find the programs' etcd; nowhere, if it has not begun.
func keysEndpoints(st *catalog.State) []string {
	var urls []string
	for _, one := range st.Cluster.GetAppEtcd().GetMembers() {
		if s := st.Servers.Get(one.GetServerId()); s != nil && one.GetMemberId() != 0 && !one.GetLearner() {
			urls = append(urls, urlString(s.GetAddress(), KeysPort))
		}
	}
	return urls
}

// keysClient is the client of the programs' etcd, from its first use on.
type keysClient struct {
	mu     sync.Mutex
	client *clientv3.Client
}

// at returns it, led to the members of now.
func (k *keysClient) at(creds *credentials, endpoints []string) (_ *clientv3.Client, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.client == nil {
		k.client, err = newEtcdClient(creds, endpoints, nil)
	} else if !slices.Equal(k.client.Endpoints(), endpoints) {
		k.client.SetEndpoints(endpoints...)
	}
	return k.client, err
}

// follow leads the client to the members of now, if there is one.
func (k *keysClient) follow(endpoints []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.client != nil && len(endpoints) > 0 && !slices.Equal(k.client.Endpoints(), endpoints) {
		k.client.SetEndpoints(endpoints...)
	}
}

// now is the client that there is.
func (k *keysClient) now() *clientv3.Client {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.client
}

func (k *keysClient) close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.client == nil {
		return nil
	}
	return k.client.Close()
}

// Keys is a client of the programs' etcd. The first call in a cluster begins that, and waits
// until it is there. The client ends with the member.
func (m *Member) Keys(ctx context.Context, view *catalog.View) (*clientv3.Client, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	for {
		changed := view.Changed()
		if st := view.State(); st != nil {
			if endpoints := keysEndpoints(st); len(endpoints) > 0 {
				return p.keys.at(p.creds, endpoints)
			}
			if err := p.wantKeys(ctx, st); err != nil {
				return nil, err
			}
		}
		t := time.NewTimer(keysPause)
		select {
		case <-changed:
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return nil, fmt.Errorf("wait for the programs' keys: %w", ctx.Err())
		}
		t.Stop()
	}
}

// wantKeys has a voter begin the programs' etcd, if none is about to.
func (p *parts) wantKeys(ctx context.Context, st *catalog.State) error {
	if typed := p.typedCalls(); typed != nil {
		return typed.StartKeys(ctx)
	}
	return wantKeys(ctx, p.store, st)
}

func wantKeys(ctx context.Context, store *catalog.Store, st *catalog.State) error {
	begins := func(c *argonv1.Cluster) bool {
		return slices.ContainsFunc(c.GetAppEtcd().GetMembers(), func(one *argonv1.AppEtcdMember) bool {
			return one.GetMemberId() != 0 || st.Leases.Get(one.GetServerId()) != nil
		})
	}
	var first string
	for id, s := range st.Servers.All() {
		if !doesNotVote(s) && st.Leases.Get(id) != nil && (first == "" || id < first) {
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

func doesNotVote(s *argonv1.Server) bool {
	return s.GetVoterRole() != argonv1.VoterRole_VOTER_ROLE_VOTER
}

// keysAssembly is that of the programs' etcd; nil if it has not begun.
func (m *Member) keysAssembly(p *parts, st *catalog.State) (*assembly, error) {
	endpoints := keysEndpoints(st)
	if len(endpoints) == 0 {
		return nil, nil
	}
	client, err := p.keys.at(p.creds, endpoints)
	if err != nil {
		return nil, err
	}
	return &assembly{
		seat: &m.keys, config: m.keysConfig(st), client: client,
		memberID: func(s *argonv1.Server) uint64 { return keysMember(st.Cluster, s.GetMeta().GetId()).GetMemberId() },
		peerPort: func(*argonv1.Server) uint32 { return KeysPeerPort },
	}, nil
}

func (m *Member) keysConfig(st *catalog.State) etcdConfig {
	id, keys := m.about(), st.Cluster.GetAppEtcd().GetId()
	c := m.etcdConfig(&id)
	c.clusterID, c.data, c.quota = keys, m.dir.keys(keys), keysQuota
	guard := &keysGuard{confinement: &m.confinement}
	c.guards, c.started = guard.options(id.ServerID), &guard.etcd
	c.ports.Peer, c.ports.Etcd = KeysPeerPort, KeysPort
	c.peers = id.ServerID + "=" + urlString(id.Address, KeysPeerPort)
	c.services = nil
	return c
}

// settledKeys is the assembly for the leader, while the catalog's voters are those that
// there should be: the others follow them.
func (m *Member) settledKeys(p *parts, st *catalog.State) (*assembly, error) {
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
	return m.keysAssembly(p, st)
}

// recordKeys writes down who the members are. That is what makes a server start or stop its
// part.
func (l *voterLeader) recordKeys(ctx context.Context, st *catalog.State, members []member) error {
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
	_, err := l.parts.store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if c.GetAppEtcd().GetId() == id {
			c.AppEtcd.Members = all
		}
	})
	return err
}

// followKeys starts or stops this server's part in the programs' etcd.
func (m *Member) followKeys(ctx context.Context, p *parts, st *catalog.State) error {
	id := st.Cluster.GetAppEtcd().GetId()
	if id == "" {
		return nil
	}
	endpoints := keysEndpoints(st)
	p.keys.follow(endpoints)
	config, own := m.keysConfig(st), keysMember(st.Cluster, p.id.ServerID)
	if own != nil && own.GetMemberId() == 0 {
		return m.beginKeys(ctx, p, config)
	}
	if err := m.startKnownKeys(ctx, st, config); err != nil {
		return err
	}
	if running, _ := m.keys.member(); running == 0 && own == nil || len(endpoints) == 0 {
		return nil
	}
	a, err := m.keysAssembly(p, st) // with it a client, for the upkeep
	if err != nil {
		return err
	}
	return a.followRecord(ctx, p, st)
}

// startKnownKeys starts the programs' etcd with what this server has of it: at the daemon's
// start, and again while it has no leader and others turn out to be elsewhere.
func (m *Member) startKnownKeys(ctx context.Context, st *catalog.State, config etcdConfig) error {
	running, _ := m.keys.member()
	if running != 0 && !m.keys.alone() {
		return nil
	}
	if known, err := hasEtcd(config.data); err != nil || !known {
		return err
	}
	urls := map[string]string{}
	for id, s := range st.Servers.All() {
		urls[id] = urlString(s.GetAddress(), KeysPeerPort)
	}
	if running != 0 && maps.Equal(urls, m.keysURLs) {
		return nil
	}
	m.keys.stop()
	if err := readdressMembers(config.data, urls); err != nil {
		return err
	}
	m.keysURLs = urls
	return m.keys.start(context.WithoutCancel(ctx), config)
}

// beginKeys starts the programs' etcd alone, and says so. Until then nobody has used it.
//
// An etcd that is stopped before it has written down its first member never elects a leader. So it
// is recorded only once it is ready, and what an earlier try has left is not used.
func (m *Member) beginKeys(ctx context.Context, p *parts, config etcdConfig) error {
	running, _ := m.keys.member()
	if running == 0 {
		if err := removeEtcd(config.data); err != nil {
			return err
		}
		if err := m.keys.start(context.WithoutCancel(ctx), config); err != nil {
			return err
		}
		running, _ = m.keys.member()
	}
	select {
	case <-m.keys.ready():
	case <-time.After(memberTimeout):
		return errors.New("the etcd for the programs' keys is not ready yet")
	case <-ctx.Done():
		return ctx.Err()
	}
	mine := false
	_, err := p.store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		one := keysMember(c, p.id.ServerID)
		if mine = one != nil && c.GetAppEtcd().GetId() == config.clusterID; mine && one.GetMemberId() == 0 {
			one.MemberId = running
		}
	})
	if err != nil || mine {
		return err
	}
	return m.keys.forget() // another server was asked to begin it
}
