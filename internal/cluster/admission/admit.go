package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/certs"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// Admitter manages join tokens and admits servers to the cluster. It is safe for concurrent use.
type Admitter struct {
	session func() (*etcd.Session, error)
	now     func() time.Time
	log     *slog.Logger
	// admitting is taken while another server is admitted.
	admitting chan struct{}
}

// NewAdmitter returns an Admitter. The session function returns the session of the running server,
// or an error if it is not running.
func NewAdmitter(session func() (*etcd.Session, error), now func() time.Time, log *slog.Logger) *Admitter {
	return &Admitter{session: session, now: now, log: log, admitting: make(chan struct{}, 1)}
}

// admitTries bounds how often an admission is begun anew because others were
// admitted at the same time.
const admitTries = 20

// Admit lets a server join: the member's side of Join. The token notes it in the
// transaction that makes the server's record, so it lets no more servers in than
// it is for. ErrToken; catalog.ErrExists if the name or the address is taken.
func (a *Admitter) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	p, err := a.session()
	if err != nil {
		return nil, err
	}
	tok, err := ParseToken(req.GetToken())
	if err != nil {
		return nil, err
	}
	// Admissions meet at one record. Of hundreds at once, each would make all others begin anew.
	select {
	case a.admitting <- struct{}{}:
		defer func() { <-a.admitting }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for the servers that join before this one: %w", ctx.Err())
	}
	for try := 1; ; try++ {
		res, err := a.TryAdmit(ctx, p, tok, req)
		if errors.Is(err, catalog.ErrConflict) && try < admitTries {
			continue
		}
		if err != nil {
			return nil, err
		}
		a.log.Info("a server was admitted", "server", res.GetServer().GetMeta().GetName(), "id", res.GetServer().GetMeta().GetId())
		return res, nil
	}
}

// TryAdmit is one try.
func (a *Admitter) TryAdmit(ctx context.Context, p *etcd.Session, tok Token, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	now := a.now()
	rec, err := tokenRecord(ctx, p, tok, now)
	if err != nil {
		return nil, err
	}
	server, err := candidate(req.GetServer())
	if err != nil {
		return nil, err
	}
	if err := checkLoopback(server, p.Identity.Address); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	servers, err := p.Store.Servers.List(ctx)
	if err != nil {
		return nil, err
	}
	c, err := p.Store.Cluster(ctx)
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
	if err := CheckConflicts(server, servers); err != nil {
		return nil, err
	}
	// After the servers: who makes a network changes the oldest one's record, too.
	networks, err := p.Store.Networks.List(ctx)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(checkNetworks(req.GetServer(), networks), checkTunnels(req.GetServer(), servers, networks)); err != nil {
		return nil, connect.NewError(connect.CodeFailedPrecondition, err)
	}
	ca, err := certs.LoadCA(ctx, p, c.GetCaCertificatePem())
	if err != nil {
		return nil, err
	}
	cert, err := ca.IssueServer(req.GetCertificateRequest(), server, "", now)
	if err != nil {
		return nil, err
	}
	pki.RecordCertificate(server, cert, record.CAIDs(c))
	admit(rec, server.GetMeta().GetId())
	// Addresses are unique: two admissions at once meet at the oldest record.
	txn := p.Store.Txn().Put(rec)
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
		CertificatePem: string(pki.EncodeCertificate(cert)),
		EtcdEndpoints:  identity.EtcdURLs(identity.SelectEndpoints(servers)),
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

// CheckConflicts refuses a server with the name or at the address of another.
func CheckConflicts(s *argonv1.Server, servers []*argonv1.Server) error {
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
