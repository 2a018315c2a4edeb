package frontend

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/resource/webcert"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

const (
	// reissueInterval is how often the age of the certificate from the cluster CA is checked.
	reissueInterval = time.Hour
	retryInterval   = time.Second
	loadTimeout     = 10 * time.Second
)

// Selection holds the certificates that a server offers to browsers. It is immutable.
type Selection struct {
	// custom is the uploaded or ACME certificate, and issued is the one from the cluster CA. Either
	// may be nil.
	custom, issued *tls.Certificate
	consoleIP      netip.Addr
	// serverAddress is the address that other servers and the installer connect to.
	serverAddress string
}

// For returns the certificate for a client that sent serverName (SNI) to a local address. It returns
// nil if the client must get the server's own certificate, or if s is nil.
func (s *Selection) For(serverName string, local net.Addr) *tls.Certificate {
	if s == nil {
		return nil
	}
	host := serverName
	if tcp, ok := local.(*net.TCPAddr); ok && host == "" && tcp.AddrPort().Addr().Unmap() == s.consoleIP {
		host = s.consoleIP.String()
	}
	if !record.ValidAddress(host) || record.SameAddress(host, s.serverAddress) { // Names in argon.internal are not valid.
		return nil
	}
	for _, c := range []*tls.Certificate{s.custom, s.issued} {
		if c != nil && c.Leaf.VerifyHostname(host) == nil {
			return c
		}
	}
	return nil
}

// Certificates keeps a server's Selection up to date. All fields are required.
type Certificates struct {
	ServerID string
	Vault    webcert.Vault
	// Publish receives each new Selection.
	Publish func(*Selection)
	Log     *slog.Logger
}

// Run runs until ctx is done.
func (c Certificates) Run(ctx context.Context) error {
	var current Selection
	for failures := 0; ctx.Err() == nil; {
		changed := c.Vault.View.ChangedAmong(catalog.KindCluster, catalog.KindSecret, catalog.KindServer)
		next, err := c.load(ctx, c.Vault.View.State(), current)
		current = next
		c.Publish(&next)
		if err == nil || ctx.Err() != nil {
			failures = 0
			wait(ctx, changed, time.After(reissueInterval))
			continue
		}
		if failures++; failures == 1 {
			c.Log.Warn("failed to load console certificate; retrying", "err", err)
		}
		wait(ctx, nil, time.After(retryInterval))
	}
	return nil
}

// load returns s updated for a state. A certificate that fails to load keeps its previous value.
func (c Certificates) load(ctx context.Context, st *catalog.State, s Selection) (Selection, error) {
	own := st.Servers.Get(c.ServerID)
	if !record.HasRole(own, record.RoleVote) || st.ScopeServerID != "" {
		return Selection{}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	s.consoleIP, s.serverAddress = consoleip.Of(st.Cluster), own.GetAddress()
	issued, issueErr := c.issue(ctx, st.Cluster, s.issued)
	if issueErr == nil {
		s.issued = issued
	}
	custom, err := c.Vault.Load(ctx, webcert.Secret(st, webcert.ConsoleSecret))
	if err == nil {
		s.custom = custom.TLS
	}
	return s, errors.Join(issueErr, err)
}

// issue returns a certificate from the cluster CA for the console's name and IP, or nil if neither
// is set. It returns old if that is still suitable.
func (c Certificates) issue(ctx context.Context, cluster *argonv1.Cluster, old *tls.Certificate) (*tls.Certificate, error) {
	hosts, now := webcert.Hosts(cluster.GetSettings()), c.Vault.Now()
	if len(hosts) == 0 {
		return nil, nil
	}
	root, err := pki.ParseCertificate([]byte(cluster.GetCaCertificatePem()))
	if err != nil {
		return nil, fmt.Errorf("parse cluster CA: %w", err)
	}
	if old != nil && bytes.Equal(old.Leaf.AuthorityKeyId, root.SubjectKeyId) &&
		slices.Equal(webcert.Names(old.Leaf), hosts) && now.Before(webcert.RenewAt(old.Leaf)) {
		return old, nil
	}
	ca, err := pki.FindCA(cluster.GetCaCertificatePem(), func(name string) ([]byte, error) { return c.Vault.Store.GetSecret(ctx, name) })
	if err != nil {
		return nil, fmt.Errorf("load cluster CA: %w", err)
	}
	return ca.IssueWeb(hosts, now)
}
