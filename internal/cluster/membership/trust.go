package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file makes a server trust the CAs in the cluster record. The server's own TLS connections
// look up the trusted CAs at each handshake. etcd reads them only at startup, so etcd is restarted,
// one server at a time.

// restartLeaderTimeout is how long to wait for a restarted etcd member to find a leader. After that
// time, the rolling restart of the etcd members continues anyway.
const restartLeaderTimeout = 10 * time.Second

// followCAs makes this server and its etcds trust the CAs in the cluster record.
func (m *Manager) followCAs(ctx context.Context, p *etcd.Session, st *catalog.State) error {
	if err := m.updateTrust(p.Credentials, st.Cluster); err != nil {
		return err
	}
	want := record.CAIDs(st.Cluster)
	id := m.Identity()
	for _, one := range []struct {
		seat   *etcd.Member
		config func() etcd.Config
	}{
		{m.Catalog, func() etcd.Config { return m.CatalogConfig(&id) }},
		{m.Apps, func() etcd.Config { return m.appEtcdConfig(st) }},
	} {
		if has := one.seat.TrustedCAs(); has == nil || pki.SameCAs(has, want) || !mayRestart(st, p.Identity.ServerID) {
			continue
		}
		m.Log.Info("restarting etcd to load new CA certificates")
		if err := one.seat.Restart(context.WithoutCancel(ctx), one.config()); err != nil {
			return err
		}
		for start := m.Boottime(); one.seat.Leaderless() && m.Boottime()-start < restartLeaderTimeout && ctx.Err() == nil; {
			_ = backoff.Sleep(ctx, etcd.OpenRetryInterval)
		}
	}
	return nil
}

// updateTrust updates the trusted CAs, first on disk and then in memory.
func (m *Manager) updateTrust(creds *pki.Credentials, c *argonv1.Cluster) error {
	now, successions := creds.Bundle(), pki.PEMBlocks([]byte(strings.Join(c.GetSuccessionCertificatesPem(), "")))
	if slices.Equal(pki.CAIDs(now.Trusted), record.CAIDs(c)) && slices.EqualFunc(now.Successions, successions, bytes.Equal) {
		return nil
	}
	bundle := []byte(record.CABundle(c))
	trusted, err := pki.ParseCertificates(bundle)
	if err != nil {
		return fmt.Errorf("parse cluster CA certificates: %w", err)
	}
	// NewBundle fails if the server's own certificate would not be valid under the new list of
	// trusted CAs.
	next, err := pki.NewBundle(now.Certificate, trusted, successions, now.Certificate.Leaf.NotBefore)
	if err != nil {
		return fmt.Errorf("update trusted CAs: %w", err)
	}
	if err := errors.Join(m.Dir.SaveSuccessions(c), m.Dir.Write("ca.pem", bundle, 0o644)); err != nil {
		return err
	}
	// Start over if the credentials have changed in the meantime, as they do when the certificate
	// is renewed.
	if !creds.Current.CompareAndSwap(now, next) {
		return m.updateTrust(creds, c)
	}
	return nil
}

// mayRestart reports whether it is this server's turn to restart its etcd. All other members must
// be alive, and those with lower server IDs must already have restarted.
func mayRestart(st *catalog.State, self string) bool {
	for id, s := range st.Servers.All() {
		if record.IsEtcdMember(s) && id != self && (!st.Leases.Has(id) || id < self && !record.TrustsCAs(s, st.Cluster)) {
			return false
		}
	}
	return true
}

// trustedCAs returns the IDs of the trusted CAs to publish in this server's catalog record. An etcd
// member reads its trusted CAs only when it starts. If a local etcd member has not been restarted
// since the CAs changed, trustedCAs therefore returns that member's older list.
func (m *Manager) trustedCAs(p *etcd.Session) []string {
	own := pki.CAIDs(p.Credentials.Bundle().Trusted)
	for _, s := range []*etcd.Member{m.Catalog, m.Apps} {
		if has := s.TrustedCAs(); has != nil && !pki.SameCAs(has, own) {
			return has
		}
	}
	return own
}
