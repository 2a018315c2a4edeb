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

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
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
	// admitting is a semaphore that serializes admissions.
	admitting chan struct{}
}

// NewAdmitter returns an Admitter. The "session" function returns the local server's state and etcd
// clients, or an error if that server is not running.
func NewAdmitter(session func() (*etcd.Session, error), now func() time.Time, log *slog.Logger) *Admitter {
	return &Admitter{session: session, now: now, log: log, admitting: make(chan struct{}, 1)}
}

// maxAdmitAttempts limits how often a join is attempted when its transaction conflicts with those
// of other joining servers.
const maxAdmitAttempts = 20

// Admit handles a Join request on a server that is already in the cluster. A single transaction
// creates the new server's record and counts the use of the join token, so a token cannot be used
// more often than allowed. Admit returns ErrToken if the token is invalid, and catalog.ErrExists if
// the name or the address is taken.
func (a *Admitter) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	p, err := a.session()
	if err != nil {
		return nil, err
	}
	tok, err := ParseToken(req.GetToken())
	if err != nil {
		return nil, err
	}
	// Anyone can request a join, so only requests with a valid token may queue.
	if _, err := tokenRecord(ctx, p, tok, a.now()); err != nil {
		return nil, err
	}
	// Admit one server at a time. Every admission writes the same catalog record. If hundreds of
	// admissions ran in parallel, each commit would force all the others to retry.
	select {
	case a.admitting <- struct{}{}:
		defer func() { <-a.admitting }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for other servers to finish joining: %w", ctx.Err())
	}
	for try := 1; ; try++ {
		res, err := a.TryAdmit(ctx, p, tok, req)
		if errors.Is(err, catalog.ErrConflict) && try < maxAdmitAttempts {
			continue
		}
		if err != nil {
			return nil, err
		}
		a.log.Info("admitted server", "server", res.GetServer().GetMeta().GetName(), "id", res.GetServer().GetMeta().GetId())
		return res, nil
	}
}

// TryAdmit makes a single admission attempt.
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
	revision, err := p.Store.Revision(ctx)
	if err != nil {
		return nil, err
	}
	servers, err := p.Store.Servers.List(ctx)
	if err != nil {
		return nil, err
	}
	c, err := p.Store.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	former, err := previousRecord(req, rec, c, servers)
	if err != nil {
		return nil, err
	}
	if former != nil {
		server = rejoinedRecord(former, server)
		servers = slices.DeleteFunc(servers, func(s *argonv1.Server) bool { return s.GetMeta().GetId() == server.GetMeta().GetId() })
	}
	if err := grantRoles(server, rec, req.GetRoles(), former.GetMeta().GetRevision() != 0); err != nil {
		return nil, err
	}
	if port := newPort(server, append(slices.Clip(servers), former)); port != 0 && record.Confined(server) {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			fmt.Errorf("a server without the vote role cannot use port %d: use the default ports, or those of another server", port))
	}
	ip := c.GetSettings().GetConsoleIp()
	if ip != "" && (record.SameAddress(ip, server.GetAddress()) || record.SameAddress(ip, server.GetDataAddress())) {
		return nil, fmt.Errorf("address %s is the console IP: %w", ip, catalog.ErrExists)
	}
	if err := CheckConflicts(server, servers); err != nil {
		return nil, err
	}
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
	recordTokenUse(rec, server.GetMeta().GetId())
	txn := p.Store.Txn().Put(rec).Serialize(revision) // Another server or a new network could take the address.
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

// candidate builds the catalog record of a joining server. It copies from s only the fields that a
// joining server is allowed to choose.
func candidate(s *argonv1.Server) (*argonv1.Server, error) {
	if !record.ValidAddress(s.GetAddress()) {
		return nil, fmt.Errorf("invalid address %q: start the server with an --address that other servers can reach", s.GetAddress())
	}
	if data := s.GetDataAddress(); data != "" && !record.ValidAddress(data) {
		return nil, fmt.Errorf("invalid data address %q: specify another with --data-address", data)
	}
	ports := record.ServerPorts(s)
	for i, p := range ports {
		if p == 0 || p > 65535 {
			return nil, fmt.Errorf("invalid port %d for server %q (want 1-65535)", p, s.GetMeta().GetName())
		}
		if slices.Contains(ports[:i], p) {
			return nil, fmt.Errorf("duplicate port %d for server %q: choose another", p, s.GetMeta().GetName())
		}
	}
	return &argonv1.Server{
		Meta:    &argonv1.Meta{Id: catalog.NewID(), Name: s.GetMeta().GetName(), Labels: s.GetMeta().GetLabels()},
		Address: s.GetAddress(), DataAddress: s.GetDataAddress(), HostAddresses: s.GetHostAddresses(),
		ApiPort: s.GetApiPort(), DataPort: s.GetDataPort(), PeerPort: s.GetPeerPort(), EtcdPort: s.GetEtcdPort(),
		Zone: s.GetZone(), Witness: s.GetWitness(), Roles: record.Roles(s),
		VoterRole: argonv1.VoterRole_VOTER_ROLE_CLIENT,
		Capacity:  s.GetCapacity(), Architecture: s.GetArchitecture(), Acceleration: s.GetAcceleration(), Version: s.GetVersion(),
	}, nil
}

// newPort returns a port of a joining server that is neither its default nor in use by another server, or 0. Such a
// port would be closed to all workloads, at the address of every server.
func newPort(s *argonv1.Server, others []*argonv1.Server) uint32 {
	var defaults argonv1.Server
	identity.SetAddress(&defaults, "", identity.DefaultPorts())
	for i, port := range record.ServerPorts(s) {
		hasPort := func(other *argonv1.Server) bool {
			ports := record.ServerPorts(other)
			return slices.Contains(ports[:], port)
		}
		if port != record.ServerPorts(&defaults)[i] && !slices.ContainsFunc(others, hasPort) {
			return port
		}
	}
	return 0
}

// checkLoopback rejects a joining server that has a loopback address, because other servers that
// dialed the address would connect to themselves. To support single-host clusters, the address is
// allowed if the admitting server also has a loopback address.
func checkLoopback(s *argonv1.Server, own string) error {
	for _, address := range []string{s.GetAddress(), s.GetDataAddress()} {
		if record.Loopback(address) && !record.Loopback(own) {
			return fmt.Errorf("other servers cannot reach the loopback address %s: specify another with --address or --data-address",
				address)
		}
	}
	return nil
}

// RecordError means that a server cannot join because of an existing server's record. The join
// cannot succeed until the existing server is removed.
type RecordError struct {
	// Server is the name of the server.
	Server string
	Err    error
}

// Error returns the message of the underlying error.
func (e *RecordError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *RecordError) Unwrap() error { return e.Err }

// CheckConflicts returns an error if s has the same name or address as another server.
func CheckConflicts(s *argonv1.Server, servers []*argonv1.Server) error {
	for _, other := range servers {
		if other.GetMeta().GetName() == s.GetMeta().GetName() {
			return &RecordError{
				Server: other.GetMeta().GetName(),
				Err: fmt.Errorf("server %q %w: choose another name with --name",
					s.GetMeta().GetName(), catalog.ErrExists),
			}
		}
		if data := s.GetDataAddress(); data != "" && other.GetDataPort() == s.GetDataPort() &&
			(record.SameAddress(other.GetAddress(), data) || record.SameAddress(other.GetDataAddress(), data)) {
			return fmt.Errorf("data address %s belongs to server %s: %w", data, other.GetMeta().GetName(), catalog.ErrExists)
		}
		if (record.SameAddress(other.GetAddress(), s.GetAddress()) || record.SameAddress(other.GetDataAddress(), s.GetAddress())) &&
			(other.GetPeerPort() == s.GetPeerPort() || other.GetEtcdPort() == s.GetEtcdPort() ||
				other.GetApiPort() == s.GetApiPort() || other.GetDataPort() == s.GetDataPort()) {
			return &RecordError{Server: other.GetMeta().GetName(), Err: fmt.Errorf("address %s belongs to server %s: use another address or other ports: %w",
				s.GetAddress(), other.GetMeta().GetName(), catalog.ErrExists)}
		}
	}
	return nil
}

// checkNetworks rejects a joining server if one of its host addresses lies in the subnet of a
// workload network. Other servers would route traffic for that address into the workload network.
func checkNetworks(s *argonv1.Server, networks []*catalogv1.Network) error {
	for _, address := range record.HostAddresses(s) {
		for _, n := range networks {
			if lan := record.Range(n); lan.Contains(address) {
				return fmt.Errorf("host address %s is in %s, the address range of network %s: "+
					"change the host's address, or remove the network",
					address, lan, n.GetMeta().GetName())
			}
			for _, subnet := range record.Subnets(n) {
				if n.GetSpec().GetBridged() == nil && subnet.Contains(address) {
					return fmt.Errorf("host address %s is in %s, the subnet of network %s: "+
						"change the host's address, or remove the network",
						address, subnet, n.GetMeta().GetName())
				}
			}
		}
	}
	return nil
}

// checkTunnels rejects a server whose address family differs from that of the other servers,
// because network tunnels cannot connect IPv4 to IPv6.
func checkTunnels(s *argonv1.Server, servers []*argonv1.Server, networks []*catalogv1.Network) error {
	address, err := netip.ParseAddr(s.GetAddress())
	hasTunnels := slices.ContainsFunc(networks, func(n *catalogv1.Network) bool { return len(record.Subnets(n)) > 0 })
	if err != nil || s.GetWitness() || !hasTunnels {
		return nil
	}
	for _, other := range servers {
		theirs, err := netip.ParseAddr(other.GetAddress())
		if err == nil && !other.GetWitness() && theirs.Unmap().Is4() != address.Unmap().Is4() {
			return fmt.Errorf("cannot tunnel from address %s to server %s at %s: start the server with an --address of the same IP family",
				address, other.GetMeta().GetName(), theirs)
		}
	}
	return nil
}
