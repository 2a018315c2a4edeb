package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file: the cluster gets another authority while it runs. The record says how far that
// is, and record.AuthorityWaits what is missing for the next step, which the leader takes.

// authorityLook is the longest time between two looks at whether a step can be taken: a
// client's certificate ends without a change of any record.
const authorityLook = time.Minute

// RotateAuthority begins the change, unless one is under way. It returns the cluster's record.
func (m *Member) RotateAuthority(ctx context.Context) (*argonv1.Cluster, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	servers, err := p.store.Servers.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range servers {
		if !s.GetRenewals() {
			return nil, connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("server %s has an argon that can't change the authority: upgrade it first", s.GetMeta().GetName()))
		}
	}
	c, err := p.store.Cluster(ctx)
	if err != nil || c.GetAuthorityChange() != nil {
		return c, err
	}
	next, err := newAuthority(c.GetId(), m.opts.Now())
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
	present, err := p.authorityOf(ctx, c.GetCaCertificatePem())
	if err != nil {
		return nil, err
	}
	succession, err := present.certifySuccession(next, c.GetId(), c.GetIncarnation(), m.opts.Now())
	if err != nil {
		return nil, err
	}
	return p.store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if c.AuthorityChange != nil {
			return
		}
		c.AuthorityChange = &argonv1.AuthorityChange{Started: timestamppb.New(m.opts.Now()), OtherCaCertificatePem: certPEM}
		// Without it servers of an earlier incarnation would not learn that there is a later one.
		c.SuccessionCertificatesPem = append(c.GetSuccessionCertificatesPem(), string(encodeCertificate(succession)))
	})
}

// clientAuthority is the one that signs for clients: the next one, as soon as all servers
// trust it.
func (p *parts) clientAuthority(ctx context.Context) (string, error) {
	c, err := p.store.Cluster(ctx)
	if err != nil || c.GetAuthorityChange() == nil || c.GetAuthorityChange().GetReplaced() {
		return c.GetCaCertificatePem(), err
	}
	servers, err := p.store.Servers.List(ctx)
	if err != nil {
		return "", err
	}
	if slices.ContainsFunc(servers, func(s *argonv1.Server) bool { return !record.TrustsAuthorities(s, c) }) {
		return c.GetCaCertificatePem(), nil
	}
	return c.GetAuthorityChange().GetOtherCaCertificatePem(), nil
}

// LeadAuthorities takes the steps of a change of the authority until ctx ends. The leader
// runs it.
func (m *Member) LeadAuthorities(ctx context.Context, view *catalog.View) error {
	p, err := m.running()
	if err != nil {
		return err
	}
	trouble := logLimiter{log: m.opts.Log, about: "the authority can't be changed; trying again"}
	for ctx.Err() == nil {
		changed := view.ChangedAmong(catalog.KindServer, catalog.KindClient, catalog.KindCluster)
		if st := view.State(); st != nil && st.Cluster.GetAuthorityChange() != nil {
			trouble.tell(ctx, m.stepAuthority(ctx, p, st))
		}
		t := time.NewTimer(authorityLook)
		select {
		case <-changed:
		case <-t.C:
		case <-ctx.Done():
		}
		t.Stop()
	}
	return nil
}

func (m *Member) stepAuthority(ctx context.Context, p *parts, st *catalog.State) error {
	was := st.Cluster
	if len(record.AuthorityWaits(was, slices.Collect(st.Servers.Values()), slices.Collect(st.Clients.Values()), m.opts.Now())) > 0 {
		return nil
	}
	reason, message := "authority-replaced", "the new authority signs for servers now"
	if was.GetAuthorityChange().GetReplaced() {
		reason, message = "authority-forgotten", "all have certificates of the new authority, and nobody trusts the last one any more"
		if err := p.forgetAuthorities(ctx, was); err != nil {
			return err
		}
	}
	done := false
	_, err := p.store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if done = proto.Equal(c.GetAuthorityChange(), was.GetAuthorityChange()); !done {
			return
		}
		if c.GetAuthorityChange().GetReplaced() {
			c.AuthorityChange = nil
			return
		}
		next := c.AuthorityChange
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

// forgetAuthorities removes what is left of all but the present one.
func (p *parts) forgetAuthorities(ctx context.Context, c *argonv1.Cluster) error {
	clients, err := p.store.Clients.List(ctx)
	if err != nil {
		return err
	}
	for _, one := range clients {
		if one.GetAuthority() == record.AuthorityID(c.GetCaCertificatePem()) {
			continue
		}
		if err := p.store.Clients.Delete(ctx, one); err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return p.store.KeepSecret(ctx, authoritySecret, secretOf(c.GetCaCertificatePem()))
}
