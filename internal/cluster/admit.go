package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// admitTries bounds how often an admission is begun anew because others were
// admitted at the same time.
const admitTries = 20

// Admit lets a server join: the member's side of Join. The token notes it in the
// transaction that makes the server's record, so it lets no more servers in than
// it is for. ErrToken; catalog.ErrExists if the name or the address is taken.
func (m *Member) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	tok, err := parseToken(req.GetToken())
	if err != nil {
		return nil, err
	}
	// Admissions meet at one record. Of hundreds at once, each would make all others begin anew.
	select {
	case m.admitting <- struct{}{}:
		defer func() { <-m.admitting }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for the servers that join before this one: %w", ctx.Err())
	}
	for try := 1; ; try++ {
		res, err := m.admit(ctx, p, tok, req)
		if errors.Is(err, catalog.ErrConflict) && try < admitTries {
			continue
		}
		if err != nil {
			return nil, err
		}
		m.opts.Log.Info("a server was admitted", "server", res.GetServer().GetMeta().GetName(), "id", res.GetServer().GetMeta().GetId())
		return res, nil
	}
}

// admit is one try.
func (m *Member) admit(ctx context.Context, p *parts, tok token, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	now := m.opts.Now()
	rec, err := p.tokenRecord(ctx, tok, now)
	if err != nil {
		return nil, err
	}
	server, err := candidate(req.GetServer())
	if err != nil {
		return nil, err
	}
	if err := checkLoopback(server, p.id.Address); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	servers, err := p.store.Servers.List(ctx)
	if err != nil {
		return nil, err
	}
	c, err := p.store.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	former, err := formerSelf(req, c, servers)
	if err != nil {
		return nil, err
	}
	if former != nil {
		server = returned(former, server)
		servers = slices.DeleteFunc(servers, func(s *argonv1.Server) bool { return s.GetMeta().GetId() == server.GetMeta().GetId() })
	}
	if err := grantRoles(server, rec, req.GetRoles(), former.GetMeta().GetRevision() != 0); err != nil {
		return nil, err
	}
	if err := checkFree(server, servers); err != nil {
		return nil, err
	}
	// After the servers: who makes a network changes the oldest one's record, too.
	networks, err := p.store.Networks.List(ctx)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(checkNetworks(req.GetServer(), networks), checkTunnels(req.GetServer(), servers, networks)); err != nil {
		return nil, connect.NewError(connect.CodeFailedPrecondition, err)
	}
	ca, err := p.caOf(ctx, c.GetCaCertificatePem())
	if err != nil {
		return nil, err
	}
	cert, err := ca.issueServer(req.GetCertificateRequest(), server, "", now)
	if err != nil {
		return nil, err
	}
	noteCertificate(server, cert, record.CAIDs(c))
	admit(rec, server.GetMeta().GetId())
	// Addresses are unique: two admissions at once meet at the oldest record.
	txn := p.store.Txn().Put(rec)
	if len(servers) > 0 {
		txn.Put(servers[0])
	}
	if server.GetMeta().GetRevision() == 0 {
		txn.Create(server)
	} else {
		txn.Put(server)
	}
	if err := txn.Commit(ctx); err != nil {
		return nil, err
	}
	return &argonv1.AdmitResponse{
		Cluster: c, Server: server,
		CertificatePem: string(encodeCertificate(cert)),
		EtcdEndpoints:  endpointsOf(remembered(servers)),
	}, nil
}

// candidate is the record of a server that joins: only what it may say about
// itself is taken over.
func candidate(s *argonv1.Server) (*argonv1.Server, error) {
	if !record.ValidAddress(s.GetAddress()) {
		return nil, fmt.Errorf("address %q: others cannot reach the server there: start it with --address", s.GetAddress())
	}
	if data := s.GetDataAddress(); data != "" && !record.ValidAddress(data) {
		return nil, fmt.Errorf("invalid data address %q: give another with --data-address", data)
	}
	ports := []uint32{s.GetApiPort(), s.GetDataPort(), s.GetPeerPort(), s.GetEtcdPort()}
	for i, p := range ports {
		if p == 0 || p > 65535 {
			return nil, fmt.Errorf("port %d of server %q: give 1 to 65535", p, s.GetMeta().GetName())
		}
		for _, other := range ports[:i] {
			if p == other {
				return nil, fmt.Errorf("port %d of server %q is given twice: choose another", p, s.GetMeta().GetName())
			}
		}
	}
	return &argonv1.Server{
		Meta:    &argonv1.Meta{Id: catalog.NewID(), Name: s.GetMeta().GetName(), Labels: s.GetMeta().GetLabels()},
		Address: s.GetAddress(), DataAddress: s.GetDataAddress(), HostAddresses: s.GetHostAddresses(),
		ApiPort: s.GetApiPort(), DataPort: s.GetDataPort(), PeerPort: s.GetPeerPort(), EtcdPort: s.GetEtcdPort(),
		Zone: s.GetZone(), Witness: s.GetWitness(), Roles: record.Roles(s),
		VoterRole: argonv1.VoterRole_VOTER_ROLE_CLIENT,
		Capacity:  s.GetCapacity(), Acceleration: s.GetAcceleration(), Version: s.GetVersion(),
	}, nil
}

// checkLoopback refuses a loopback address, at which other servers would connect to themselves.
// A cluster on a single host may use them: there the admitting server's own address is one too.
func checkLoopback(s *argonv1.Server, own string) error {
	for _, address := range []string{s.GetAddress(), s.GetDataAddress()} {
		if record.Loopback(address) && !record.Loopback(own) {
			return fmt.Errorf("other servers cannot reach the loopback address %s: give another with --address or --data-address", address)
		}
	}
	return nil
}

// checkFree refuses a server with the name or at the address of another.
func checkFree(s *argonv1.Server, servers []*argonv1.Server) error {
	for _, other := range servers {
		if other.GetMeta().GetName() == s.GetMeta().GetName() {
			return fmt.Errorf("server %q %w: choose another name with --name, or remove that one with `argon server rm`", s.GetMeta().GetName(), catalog.ErrExists)
		}
		if data := s.GetDataAddress(); data != "" && other.GetDataPort() == s.GetDataPort() &&
			(record.SameAddress(other.GetAddress(), data) || record.SameAddress(other.GetDataAddress(), data)) {
			return fmt.Errorf("data address %s belongs to server %s: %w", data, other.GetMeta().GetName(), catalog.ErrExists)
		}
		if record.SameAddress(other.GetAddress(), s.GetAddress()) && (other.GetPeerPort() == s.GetPeerPort() || other.GetEtcdPort() == s.GetEtcdPort() ||
			other.GetApiPort() == s.GetApiPort() || other.GetDataPort() == s.GetDataPort()) {
			return fmt.Errorf("address %s is that of server %s: remove that one with `argon server rm`, or use another address or other ports: %w",
				s.GetAddress(), other.GetMeta().GetName(), catalog.ErrExists)
		}
	}
	return nil
}

// checkNetworks refuses a server with a host address that belongs to a workload network, because
// other servers would route that address into the network.
func checkNetworks(s *argonv1.Server, networks []*argonv1.Network) error {
	for _, address := range record.HostAddresses(s) {
		for _, n := range networks {
			if lan := record.Range(n); lan.Contains(address) {
				return fmt.Errorf("address %s of its host is one of %s, which network %s gives to machines: give the host another, or remove that network", address, lan, n.GetMeta().GetName())
			}
			for _, subnet := range record.Subnets(n) {
				if n.GetSpec().GetBridged() == nil && subnet.Contains(address) {
					return fmt.Errorf("address %s of its host is in %s, the subnet of network %s: give the host another, or remove that network", address, subnet, n.GetMeta().GetName())
				}
			}
		}
	}
	return nil
}

// checkTunnels refuses a server that has an address of IPv6 where the others have some of IPv4,
// or the other way round: networks of machines lead from one kind to the same kind only.
func checkTunnels(s *argonv1.Server, servers []*argonv1.Server, networks []*argonv1.Network) error {
	address, err := netip.ParseAddr(s.GetAddress())
	hasTunnels := slices.ContainsFunc(networks, func(n *argonv1.Network) bool { return len(record.Subnets(n)) > 0 })
	if err != nil || s.GetWitness() || !hasTunnels {
		return nil
	}
	for _, other := range servers {
		theirs, err := netip.ParseAddr(other.GetAddress())
		if err == nil && !other.GetWitness() && theirs.Unmap().Is4() != address.Unmap().Is4() {
			return fmt.Errorf("address %s can't have tunnels to server %s, which is at %s: start the server with an --address of the same kind", address, other.GetMeta().GetName(), theirs)
		}
	}
	return nil
}

// IssueClient signs the certificate of a remote administrator, and writes down that
// it did. request is the DER of a PKCS #10 request; life is how long the certificate
// is good; by is who asks for it.
func (m *Member) IssueClient(ctx context.Context, req *argonv1.IssueClientCertificateRequest, life time.Duration, by string) (string, error) {
	p, err := m.running()
	if err != nil {
		return "", err
	}
	caPEM, err := p.clientCA(ctx)
	if err != nil {
		return "", err
	}
	ca, err := p.caOf(ctx, caPEM)
	if err != nil {
		return "", err
	}
	now := m.opts.Now()
	who := Identity{Kind: KindClient, ID: req.GetName()}
	if req.GetMetricsOnly() {
		who.Kind = KindMonitor
	}
	cert, err := ca.issueClient(req.GetCertificateRequest(), who, life, now)
	if err != nil {
		return "", err
	}
	if err := p.dropExpiredClients(ctx, now); err != nil {
		return "", err
	}
	err = p.store.Clients.Create(ctx, &argonv1.ClientCertificate{
		Serial: serialOf(cert), Client: who.ID, Created: timestamppb.New(now), Expires: timestamppb.New(cert.NotAfter), IssuedBy: by,
		MetricsOnly: req.GetMetricsOnly(), Authority: record.CAID(caPEM),
	})
	if err != nil {
		return "", err
	}
	return string(encodeCertificate(cert)), nil
}

// clientKept is how much longer than it is good a certificate is remembered: for
// servers whose clock is behind.
const clientKept = 7 * 24 * time.Hour

// dropExpiredClients forgets certificates that nobody takes any more. Not those
// that were revoked: a server whose clock is ahead would let them in again
// elsewhere, where they have not expired. There are few.
func (p *parts) dropExpiredClients(ctx context.Context, now time.Time) error {
	list, err := p.store.Clients.List(ctx)
	if err != nil {
		return err
	}
	for _, rec := range list {
		if rec.GetRevoked() != nil || now.Sub(rec.GetExpires().AsTime()) < clientKept {
			continue
		}
		err := p.store.Clients.Delete(ctx, rec)
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return nil
}

// ca is the one that signs for servers now.
func (p *parts) ca(ctx context.Context) (*certAuthority, error) {
	c, err := p.store.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	return p.caOf(ctx, c.GetCaCertificatePem())
}

// issueCredentials generates a key and a certificate for a server.
func (p *parts) issueCredentials(ctx context.Context, s *argonv1.Server, now time.Time) (*credentials, error) {
	ca, err := p.ca(ctx)
	if err != nil {
		return nil, err
	}
	key, request, err := newRequest()
	if err != nil {
		return nil, err
	}
	cert, err := ca.issueServer(request, s, "", now)
	if err != nil {
		return nil, err
	}
	keyPEM, err := encodeKey(key)
	if err != nil {
		return nil, err
	}
	return newCredentials(encodeCertificate(ca.cert), encodeCertificate(cert), keyPEM)
}

// caOf reads an authority's key; it is kept nowhere but in the catalog.
func (p *parts) caOf(ctx context.Context, certPEM string) (*certAuthority, error) {
	return findCA(certPEM, func(name string) ([]byte, error) { return p.store.GetSecret(ctx, name) })
}
