package cluster

import (
	"context"
	"crypto"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host"
)

// Init creates a new cluster with this server as its first member, and leaves the server running.
// It returns ErrConfigured if the server already belongs to a cluster. On failure, the data
// directory is left unchanged.
func (m *Member) Init(ctx context.Context, req *argonv1.InitRequest) (*argonv1.InitResponse, error) {
	m.setup.Lock()
	defer m.setup.Unlock()
	address, err := m.setupAddress(req.GetAddress())
	if err != nil {
		return nil, err
	}
	if err := m.dir.Begin(); err != nil {
		return nil, err
	}
	res, err := m.init(ctx, req, address)
	if err != nil {
		m.catalogEtcd.Stop()
		return nil, errors.Join(fmt.Errorf("create cluster %q: %w", req.GetClusterName(), err), m.dir.Clear())
	}
	return res, nil
}

// setupAddress checks that the server may create or join a cluster, and returns the address to use.
// If the requested address is empty, it uses the address that the server was started with. The
// caller must hold m.setup.
func (m *Member) setupAddress(asked string) (address string, err error) {
	if id := m.currentIdentity(); id.ServerID != "" {
		return "", fmt.Errorf("%w: this is server %s of cluster %s: "+
			"to use the host for another cluster, choose another directory with --dir",
			ErrConfigured, id.ServerName, id.ClusterName)
	}
	switch started := m.opts.Address; {
	case asked != "" && started != "" && asked != started:
		return "", fmt.Errorf("this server was started with --address %s: omit --address %s here, or restart the server without --address",
			started, asked)
	case asked == "":
		asked = started
	}
	if !record.ValidAddress(asked) {
		return "", fmt.Errorf("invalid address %q: use an --address that other servers can reach", asked)
	}
	return asked, nil
}

func (m *Member) init(ctx context.Context, req *argonv1.InitRequest, address string) (*argonv1.InitResponse, error) {
	now := m.opts.Now()
	cluster := &argonv1.Cluster{
		Id: catalog.NewID(), Name: req.GetClusterName(), Created: timestamppb.New(now),
		Settings: withDefaults(req.GetSettings()),
	}
	server := m.newServer(address, req.GetServerName(), req.GetZone(), req.GetWitness())
	server.Meta.Id = catalog.NewID()
	server.DataAddress = req.GetDataAddress()
	server.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER
	record.SetCapability(server, record.CapNetworks, server.GetWitness() || m.opts.Networks(address))
	server.Encryption = m.opts.Encryption()

	ca, err := pki.NewCA(cluster.Id, now)
	if err != nil {
		return nil, err
	}
	cluster.CaCertificatePem = string(pki.EncodeCertificate(ca.Cert))
	creds, err := identity.Certify(m.dir, ca, server, m.opts.Now())
	if err != nil {
		return nil, err
	}
	id := identity.NewServer(cluster, server)
	id.Endpoints = []string{identity.URL(server.GetAddress(), int(server.GetEtcdPort()))}
	if err := m.catalogEtcd.Start(ctx, m.etcdConfig(id)); err != nil {
		return nil, err
	}
	server.MemberId, _ = m.catalogEtcd.ID()
	p := &etcd.Session{Identity: id, Credentials: creds, Cluster: cluster, Server: server, Apps: etcd.AppClient{Paths: m.Paths}}
	if p.Client, err = etcd.NewClient(creds, id.Endpoints, m.scaleTimeout, m.Paths); err != nil {
		return nil, err
	}
	if p.Store, err = initCatalog(ctx, p, ca.Key, server); err != nil {
		return nil, errors.Join(err, p.Client.Close())
	}
	if err := m.commitIdentity(p); err != nil {
		return nil, errors.Join(err, p.Client.Close())
	}
	m.mu.Lock()
	m.session = p
	m.mu.Unlock()
	return &argonv1.InitResponse{Cluster: proto.CloneOf(cluster), Server: server}, nil
}

func initCatalog(ctx context.Context, p *etcd.Session, caKey crypto.Signer, server *argonv1.Server) (*catalog.Store, error) {
	keyPEM, err := pki.EncodeKey(caKey)
	if err != nil {
		return nil, err
	}
	store, err := p.CreateCatalog(ctx)
	if err != nil {
		return nil, err
	}
	if err := store.PutSecret(ctx, pki.CAKeySecret, keyPEM); err != nil {
		return nil, err
	}
	return store, store.Servers.Create(ctx, server)
}

// commitIdentity saves the server's identity and marks setup as complete, which makes the server a
// member of the cluster.
func (m *Member) commitIdentity(p *etcd.Session) error {
	if err := m.dir.SaveIdentity(p.Identity); err != nil {
		return err
	}
	if err := m.dir.Finish(); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.identity, m.creds = p.Identity, p.Credentials
	m.Paths.SetAddresses(p.Identity.DataAddress, p.Identity.DataAddresses())
	return nil
}

// newServer returns the initial catalog record of this server.
func (m *Member) newServer(address, name, zone string, witness bool) *argonv1.Server {
	s := &argonv1.Server{
		Meta:    &argonv1.Meta{Name: name},
		Address: address,
		ApiPort: uint32(m.opts.Ports.API), DataPort: uint32(m.opts.Ports.Data),
		PeerPort: uint32(m.opts.Ports.Peer), EtcdPort: uint32(m.opts.Ports.Etcd),
		Zone: zone, Witness: witness, Architecture: host.Architecture(),
		VoterRole: argonv1.VoterRole_VOTER_ROLE_CLIENT,
		Capacity:  m.opts.Capacity, Version: m.opts.Version, HostAddresses: m.opts.HostAddresses(), HostRoutes: m.opts.HostRoutes(),
	}
	record.SetRoles(s, record.AllRoles())
	return s
}

// withDefaults returns a copy of s with defaults for the unset settings.
func withDefaults(s *argonv1.Settings) *argonv1.Settings {
	all := &argonv1.Settings{}
	proto.Merge(all, s)
	all.Lease, all.ReplicaGrace, all.VoterGrace = durationpb.New(record.Lease(s)),
		durationpb.New(record.ReplicaGrace(s)), durationpb.New(record.VoterGrace(s))
	return all
}
