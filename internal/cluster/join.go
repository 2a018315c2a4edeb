package cluster

import (
	"context"
	"errors"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// Join adds this server to an existing cluster, and leaves the server running. It trusts the server
// that it contacts only if that server presents the CA pinned by the token. It returns
// ErrConfigured if this server already belongs to a cluster, and ErrToken if the token is invalid.
// If Join fails before the server is admitted, the data directory is left unchanged.
func (m *Member) Join(ctx context.Context, req *argonv1.JoinRequest) (*argonv1.JoinResponse, error) {
	m.setup.Lock()
	defer m.setup.Unlock()
	address, err := m.setupAddress(req.GetOwnAddress())
	if err != nil {
		return nil, err
	}
	tok, err := admission.ParseToken(req.GetToken())
	if err != nil {
		return nil, err
	}
	if err := m.dir.Begin(); err != nil {
		return nil, err
	}
	res, err := m.join(ctx, req, address, tok)
	if err != nil {
		return nil, errors.Join(err, m.dir.Clear())
	}
	// The server is now a member, even if it fails to start.
	if err := m.start(ctx); err != nil {
		return nil, fmt.Errorf("server %s joined but cannot reach the catalog yet: "+
			"check that ports %d and %d are reachable on all servers: %w",
			res.GetServer().GetMeta().GetName(), m.opts.Ports.Peer, m.opts.Ports.Etcd, err)
	}
	return res, nil
}

// join asks a server that is already in the cluster to admit this server, and saves the response.
func (m *Member) join(ctx context.Context, req *argonv1.JoinRequest, address string, tok admission.Token) (*argonv1.JoinResponse, error) {
	key, request, err := pki.NewRequest()
	if err != nil {
		return nil, err
	}
	server := m.newServer(address, req.GetServerName(), req.GetZone(), req.GetWitness())
	server.DataAddress = req.GetDataAddress()
	if len(req.GetRoles()) > 0 {
		record.SetRoles(server, req.GetRoles())
	}
	res, err := admission.Request(ctx, req.GetAddress(), tok, &argonv1.AdmitRequest{
		Token: tok.String(), CertificateRequest: request, Server: server, Roles: req.GetRoles(),
	})
	if err != nil {
		return nil, err
	}
	creds, err := admission.SaveResponse(m.dir, res, key, tok)
	if err != nil {
		name := res.GetServer().GetMeta().GetName()
		return nil, &admission.RecordError{Server: name, Err: fmt.Errorf("%s admitted this server as %s, "+
			"but the response is unusable; remove this server from the cluster, then join with a new token: %w",
			req.GetAddress(), name, err)}
	}
	if err := m.dir.SaveSuccessions(res.GetCluster()); err != nil {
		return nil, err
	}
	if err := m.dir.AddSuccessions(creds); err != nil {
		return nil, err
	}
	id := identity.NewServer(res.GetCluster(), res.GetServer())
	id.Endpoints = res.GetEtcdEndpoints()
	if err := m.commitIdentity(&etcd.Session{Identity: id, Credentials: creds}); err != nil {
		return nil, err
	}
	return &argonv1.JoinResponse{Cluster: res.GetCluster(), Server: res.GetServer()}, nil
}
