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

// TypedCalls returns the client to use in place of etcd, or nil if this server is not confined.
func (p *Session) TypedCalls() *confined.Client {
	if !p.Credentials.Confined() {
		return nil
	}
	return confined.NewClient(p.Client.ActiveConnection())
}

// remote is typedCalls for catalog.OpenConfinable.
func (p *Session) remote() catalog.Remote {
	if c := p.TypedCalls(); c != nil {
		return c
	}
	return nil
}

// RequestAppEtcd has a voter begin the programs' etcd, if none is about to.
func (p *Session) RequestAppEtcd(ctx context.Context, st *catalog.State) error {
	if typed := p.TypedCalls(); typed != nil {
		return typed.StartKeys(ctx)
	}
	return RequestAppEtcd(ctx, p.Store, st)
}

// Session are what there is between Start and Stop.
type Session struct {
	Identity    *identity.Server
	Credentials *pki.Credentials
	Client      *clientv3.Client
	Apps        AppClient
	Store       *catalog.Store
	// Cluster is as it was at the start.
	Cluster *argonv1.Cluster
}

const openAttempt = 5 * time.Second

const OpenPause = 100 * time.Millisecond

// TryOpenUntil is an attempt that ends early when stop is closed.
func (p *Session) TryOpenUntil(ctx context.Context, stop <-chan struct{}) error {
	ctx, cancel := context.WithTimeout(ctx, openAttempt)
	defer cancel()
	ctx, end := loop.UntilClosed(ctx, stop)
	defer end()
	return p.tryOpen(ctx)
}

func (p *Session) tryOpen(ctx context.Context) error {
	store, err := catalog.OpenConfinable(ctx, p.Client, p.remote)
	if err != nil {
		return err
	}
	c, err := store.Cluster(ctx)
	if err != nil {
		return err
	}
	if c.GetId() != p.Identity.ClusterID {
		return fmt.Errorf("this server belongs to cluster %s, but its etcd holds cluster %s: restore its directory, or choose another with --dir", p.Identity.ClusterID, c.GetId())
	}
	s, err := store.Servers.Get(ctx, p.Identity.ServerID)
	if err != nil && !errors.Is(err, catalog.ErrNotFound) {
		return err
	}
	if err := p.CheckMembership(s); err != nil {
		return err
	}
	p.Store, p.Cluster = store, c
	return nil
}

// CheckMembership is ErrRemoved unless the record, which is nil if there is none, is
// that of this server as it joined.
func (p *Session) CheckMembership(s *argonv1.Server) error {
	if s.GetCertificateSerial() == p.Credentials.Bundle().Identity.Serial {
		return nil
	}
	return fmt.Errorf("%w %s: empty its directory and run `argon join` to add it again", identity.ErrRemoved, p.Identity.ClusterName)
}
