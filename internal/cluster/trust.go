package cluster

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file: a server trusts the authorities that the cluster's record names. Connections ask
// at each handshake. etcd reads them when it starts, so it is started again, at one server
// after the other.

// leaderSoon bounds how long an etcd that was started again may be without a leader before
// the next one's turn comes.
const leaderSoon = 10 * time.Second

// caIDs are the short names of authorities.
func caIDs(all []*x509.Certificate) []string {
	ids := make([]string, len(all))
	for i, ca := range all {
		ids[i] = record.CAID(string(encodeCertificate(ca)))
	}
	return ids
}

// cas are the short names of those in the directory.
func (d directory) cas() ([]string, error) {
	text, err := os.ReadFile(d.caFile())
	if err != nil {
		return nil, fmt.Errorf("read whom this server trusts: %w", err)
	}
	all, err := parseCertificates(text)
	return caIDs(all), err
}

func sameCAs(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// followCAs has this server trust whom the record names, and its etcds, too.
func (m *Member) followCAs(ctx context.Context, p *parts, st *catalog.State) error {
	if err := m.believe(p.creds, st.Cluster); err != nil {
		return err
	}
	want := record.CAIDs(st.Cluster)
	id := m.about()
	for _, one := range []struct {
		seat   *seat
		config func() etcdConfig
	}{
		{&m.seat, func() etcdConfig { return m.etcdConfig(&id) }},
		{&m.keys, func() etcdConfig { return m.keysConfig(st) }},
	} {
		if has := one.seat.trusts(); has == nil || sameCAs(has, want) || !mayRestart(st, p.id.ServerID) {
			continue
		}
		m.opts.Log.Info("etcd is started again, to trust the authorities of now")
		if err := one.seat.restart(context.WithoutCancel(ctx), one.config()); err != nil {
			return err
		}
		for begun := m.opts.Boottime(); one.seat.alone() && m.opts.Boottime()-begun < leaderSoon && ctx.Err() == nil; {
			_ = backoff.Sleep(ctx, openPause)
		}
	}
	return nil
}

// believe takes up whom to trust, in the file first.
func (m *Member) believe(creds *credentials, c *argonv1.Cluster) error {
	now, successions := creds.now(), blocksOf([]byte(strings.Join(c.GetSuccessionCertificatesPem(), "")))
	if slices.Equal(caIDs(now.trusted), record.CAIDs(c)) && slices.EqualFunc(now.successions, successions, bytes.Equal) {
		return nil
	}
	bundle := []byte(record.CABundle(c))
	trusted, err := parseCertificates(bundle)
	if err != nil {
		return fmt.Errorf("the cluster's authorities: %w", err)
	}
	// It fails where this server's certificate would not be good any more.
	next, err := newPapers(now.own, trusted, successions, now.own.Leaf.NotBefore)
	if err != nil {
		return fmt.Errorf("trust the authorities of now: %w", err)
	}
	if err := errors.Join(m.dir.saveSuccessions(c), m.dir.write("ca.pem", bundle, 0o644)); err != nil {
		return err
	}
	// Another certificate may have come meanwhile.
	if !creds.present.CompareAndSwap(now, next) {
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
func (m *Member) trusts(p *parts) []string {
	own := caIDs(p.creds.now().trusted)
	for _, s := range []*seat{&m.seat, &m.keys} {
		if has := s.trusts(); has != nil && !sameCAs(has, own) {
			return has
		}
	}
	return own
}
