package etcd

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// ConfinedClient returns the client to use in place of etcd, or nil if this server is not confined.
func (p *Session) ConfinedClient() *confined.Client {
	if !p.Credentials.Confined() {
		return nil
	}
	c := confined.NewClient(p.Client.ActiveConnection())
	c.Store = p.Store
	return c
}

// remote adapts ConfinedClient for catalog.OpenConfinable.
func (p *Session) remote() catalog.Remote {
	if c := p.ConfinedClient(); c != nil {
		return c
	}
	return nil
}

// RequestAppEtcd asks a voter to start the app etcd, unless a start is already pending.
func (p *Session) RequestAppEtcd(ctx context.Context, st *catalog.State) error {
	if typed := p.ConfinedClient(); typed != nil {
		return typed.StartAppEtcd(ctx)
	}
	return RequestAppEtcd(ctx, p.Store, st)
}

// Session holds the state and the etcd clients of a running server. It lasts from the server's
// Start until its Stop.
type Session struct {
	Identity    *identity.Server
	Credentials *pki.Credentials
	Client      *clientv3.Client
	Apps        AppClient
	Store       *catalog.Store
	// Cluster and Server are the records of the cluster and of this server, as they were when this server started.
	Cluster *argonv1.Cluster
	Server  *argonv1.Server
}

const openTimeout = 5 * time.Second

const OpenRetryInterval = 100 * time.Millisecond

// CreateCatalog initializes the catalog of the new cluster p.Cluster.
func (p *Session) CreateCatalog(ctx context.Context) (*catalog.Store, error) {
	return catalog.CreateConfinable(ctx, p.Client, p.Cluster, p.remote)
}

// TryOpenUntil makes one attempt to open the catalog. It returns early if stop is closed.
func (p *Session) TryOpenUntil(ctx context.Context, stop <-chan struct{}) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	ctx, end := loop.UntilClosed(ctx, stop)
	defer end()
	store, err := catalog.OpenConfinable(ctx, p.Client, p.remote)
	if err != nil {
		return err
	}
	c, err := store.Cluster(ctx)
	if err != nil {
		return err
	}
	if c.GetId() != p.Identity.ClusterID {
		return fmt.Errorf("this server belongs to cluster %s, but its etcd contains cluster %s: "+
			"restore its data directory, or choose another with --dir",
			p.Identity.ClusterID, c.GetId())
	}
	s, err := store.Servers.Get(ctx, p.Identity.ServerID)
	if err != nil && !errors.Is(err, catalog.ErrNotFound) {
		return err
	}
	if err := p.CheckMembership(s); err != nil {
		return err
	}
	p.Store, p.Cluster, p.Server = store, c, s
	return nil
}

// CheckMembership returns ErrRemoved if this server is no longer part of the cluster. s is the
// server's catalog record, or nil if there is none. The record must hold the serial number of the
// certificate with which this server joined.
func (p *Session) CheckMembership(s *argonv1.Server) error {
	if s.GetCertificateSerial() == p.Credentials.Bundle().Identity.Serial {
		return nil
	}
	return fmt.Errorf("%w %s: empty its directory and run `argon join` to add it again", identity.ErrRemoved, p.Identity.ClusterName)
}
