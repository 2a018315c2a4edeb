package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file: the cluster gets another authority while it runs. The record says how far that
// is, and record.AuthorityWaits what is missing for the next step, which the leader takes.

// caLook is the longest time between two looks at whether a step can be taken: a
// client's certificate ends without a change of any record.
const caLook = time.Minute

// RotateCA begins the change, unless one is under way. It returns the cluster's record.
func (m *Member) RotateCA(ctx context.Context) (*argonv1.Cluster, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	c, err := p.store.Cluster(ctx)
	if err != nil || c.GetCaRotation() != nil {
		return c, err
	}
	next, err := newCA(c.GetId(), m.opts.Now())
	if err != nil {
		return nil, err
	}
	keyPEM, err := encodeKey(next.key)
	if err != nil {
		return nil, err
	}
	certPEM := string(encodeCertificate(next.cert))
	// A key that no record names is forgotten with the next change.
	if err := p.store.PutSecret(ctx, secretOf(certPEM), keyPEM); err != nil {
		return nil, err
	}
	present, err := p.caOf(ctx, c.GetCaCertificatePem())
	if err != nil {
		return nil, err
	}
	succession, err := present.certifySuccession(next, c.GetId(), c.GetIncarnation(), m.opts.Now())
	if err != nil {
		return nil, err
	}
	return p.store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if c.CaRotation != nil {
			return
		}
		c.CaRotation = &argonv1.CaRotation{Started: timestamppb.New(m.opts.Now()), OtherCaCertificatePem: certPEM}
		// Without it servers of an earlier incarnation would not learn that there is a later one.
		c.SuccessionCertificatesPem = append(c.GetSuccessionCertificatesPem(), string(encodeCertificate(succession)))
	})
}

// clientCA is the one that signs for clients: the next one, as soon as all servers
// trust it.
func (p *parts) clientCA(ctx context.Context) (string, error) {
	c, err := p.store.Cluster(ctx)
	if err != nil || c.GetCaRotation() == nil || c.GetCaRotation().GetReplaced() {
		return c.GetCaCertificatePem(), err
	}
	servers, err := p.store.Servers.List(ctx)
	if err != nil {
		return "", err
	}
	if slices.ContainsFunc(servers, func(s *argonv1.Server) bool { return !record.TrustsCAs(s, c) }) {
		return c.GetCaCertificatePem(), nil
	}
	return c.GetCaRotation().GetOtherCaCertificatePem(), nil
}

// LeadCAs takes the steps of a change of the authority until ctx ends. The leader
// runs it.
func (m *Member) LeadCAs(ctx context.Context, view *catalog.View) error {
	p, err := m.running()
	if err != nil {
		return err
	}
	trouble := logLimiter{log: m.opts.Log, about: "the authority can't be changed; trying again"}
	for ctx.Err() == nil {
		changed := view.ChangedAmong(catalog.KindServer, catalog.KindClient, catalog.KindCluster)
		if st := view.State(); st != nil && st.Cluster.GetCaRotation() != nil {
			trouble.tell(ctx, m.stepCA(ctx, p, st))
		}
		t := time.NewTimer(caLook)
		select {
		case <-changed:
		case <-t.C:
		case <-ctx.Done():
		}
		t.Stop()
	}
	return nil
}

func (m *Member) stepCA(ctx context.Context, p *parts, st *catalog.State) error {
	was := st.Cluster
	if len(record.CAWaits(was, slices.Collect(st.Servers.Values()), slices.Collect(st.Clients.Values()), m.opts.Now())) > 0 {
		return nil
	}
	reason, message := "authority-replaced", "the new authority signs for servers now"
	if was.GetCaRotation().GetReplaced() {
		reason, message = "authority-forgotten", "all have certificates of the new authority, and nobody trusts the last one any more"
		if err := p.forgetCAs(ctx, was); err != nil {
			return err
		}
	}
	done := false
	_, err := p.store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if done = proto.Equal(c.GetCaRotation(), was.GetCaRotation()); !done {
			return
		}
		if c.GetCaRotation().GetReplaced() {
			c.CaRotation = nil
			return
		}
		next := c.CaRotation
		c.CaCertificatePem, next.OtherCaCertificatePem, next.Replaced = next.GetOtherCaCertificatePem(), c.GetCaCertificatePem(), true
	})
	if err != nil || !done {
		return err
	}
	m.opts.Log.Info("the authority is being changed", "step", reason)
	return p.store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: "cluster", SubjectId: was.GetId(), SubjectName: was.GetName(),
		ServerId: p.id.ServerID, Reason: reason, Message: message,
	})
}

// forgetCAs removes what is left of all but the present one.
func (p *parts) forgetCAs(ctx context.Context, c *argonv1.Cluster) error {
	clients, err := p.store.Clients.List(ctx)
	if err != nil {
		return err
	}
	for _, one := range clients {
		if one.GetAuthority() == record.CAID(c.GetCaCertificatePem()) {
			continue
		}
		if err := p.store.Clients.Delete(ctx, one); err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return p.store.KeepSecret(ctx, caSecret, secretOf(c.GetCaCertificatePem()))
}
