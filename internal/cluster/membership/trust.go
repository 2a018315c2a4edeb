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

// This file: a server trusts the authorities that the cluster's record names. Connections ask
// at each handshake. etcd reads them when it starts, so it is started again, at one server
// after the other.

// leaderSoon bounds how long an etcd that was started again may be without a leader before
// the next one's turn comes.
const leaderSoon = 10 * time.Second

// followCAs has this server trust whom the record names, and its etcds, too.
func (m *Manager) followCAs(ctx context.Context, p *etcd.Session, st *catalog.State) error {
	if err := m.believe(p.Credentials, st.Cluster); err != nil {
		return err
	}
	want := record.CAIDs(st.Cluster)
	id := m.Identity()
	for _, one := range []struct {
		seat   *etcd.Member
		config func() etcd.Config
	}{
		{m.Catalog, func() etcd.Config { return m.CatalogConfig(&id) }},
		{m.Apps, func() etcd.Config { return m.keysConfig(st) }},
	} {
		if has := one.seat.TrustedCAs(); has == nil || pki.SameCAs(has, want) || !mayRestart(st, p.Identity.ServerID) {
			continue
		}
		m.Log.Info("etcd is started again, to trust the authorities of now")
		if err := one.seat.Restart(context.WithoutCancel(ctx), one.config()); err != nil {
			return err
		}
		for begun := m.Boottime(); one.seat.Leaderless() && m.Boottime()-begun < leaderSoon && ctx.Err() == nil; {
			_ = backoff.Sleep(ctx, etcd.OpenPause)
		}
	}
	return nil
}

// believe takes up whom to trust, in the file first.
func (m *Manager) believe(creds *pki.Credentials, c *argonv1.Cluster) error {
	now, successions := creds.Bundle(), pki.PEMBlocks([]byte(strings.Join(c.GetSuccessionCertificatesPem(), "")))
	if slices.Equal(pki.CAIDs(now.Trusted), record.CAIDs(c)) && slices.EqualFunc(now.Successions, successions, bytes.Equal) {
		return nil
	}
	bundle := []byte(record.CABundle(c))
	trusted, err := pki.ParseCertificates(bundle)
	if err != nil {
		return fmt.Errorf("the cluster's authorities: %w", err)
	}
	// It fails where this server's certificate would not be good any more.
	next, err := pki.NewBundle(now.Certificate, trusted, successions, now.Certificate.Leaf.NotBefore)
	if err != nil {
		return fmt.Errorf("trust the authorities of now: %w", err)
	}
	if err := errors.Join(m.Dir.SaveSuccessions(c), m.Dir.Write("ca.pem", bundle, 0o644)); err != nil {
		return err
	}
	// Another certificate may have come meanwhile.
	if !creds.Current.CompareAndSwap(now, next) {
		return m.believe(creds, c)
	}
	return nil
}

// mayRestart reports whether it is this server's turn to start its etcd again: all others
// that run one are there, and those before it in the order of their ids have done it.
func mayRestart(st *catalog.State, self string) bool {
	for id, s := range st.Servers.All() {
		runs := s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER || s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_LEARNER
		if runs && id != self && (!st.Leases.Has(id) || id < self && !record.TrustsCAs(s, st.Cluster)) {
			return false
		}
	}
	return true
}

// trusts are the authorities that this server does, for its record: as long as an etcd here
// trusts others, those.
func (m *Manager) trusts(p *etcd.Session) []string {
	own := pki.CAIDs(p.Credentials.Bundle().Trusted)
	for _, s := range []*etcd.Member{m.Catalog, m.Apps} {
		if has := s.TrustedCAs(); has != nil && !pki.SameCAs(has, own) {
			return has
		}
	}
	return own
}
