package certs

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
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// This file: the cluster gets another authority while it runs. The record says how far that
// is, and record.AuthorityWaits what is missing for the next step, which the leader takes.

// caLook is the longest time between two looks at whether a step can be taken: a
// client's certificate ends without a change of any record.
const caLook = time.Minute

// RotateCA begins the change, unless one is under way. It returns the cluster's record.
func (i *Issuer) RotateCA(ctx context.Context) (*argonv1.Cluster, error) {
	p, err := i.Session()
	if err != nil {
		return nil, err
	}
	c, err := p.Store.Cluster(ctx)
	if err != nil || c.GetCaRotation() != nil {
		return c, err
	}
	next, err := pki.NewCA(c.GetId(), i.Now())
	if err != nil {
		return nil, err
	}
	keyPEM, err := pki.EncodeKey(next.Key)
	if err != nil {
		return nil, err
	}
	certPEM := string(pki.EncodeCertificate(next.Cert))
	// A key that no record names is forgotten with the next change.
	if err := p.Store.PutSecret(ctx, pki.CAKeySecretOf(certPEM), keyPEM); err != nil {
		return nil, err
	}
	present, err := LoadCA(ctx, p, c.GetCaCertificatePem())
	if err != nil {
		return nil, err
	}
	succession, err := present.CertifySuccession(next, c.GetId(), c.GetIncarnation(), i.Now())
	if err != nil {
		return nil, err
	}
	return p.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if c.CaRotation != nil {
			return
		}
		c.CaRotation = &argonv1.CaRotation{Started: timestamppb.New(i.Now()), OtherCaCertificatePem: certPEM}
		// Without it servers of an earlier incarnation would not learn that there is a later one.
		c.SuccessionCertificatesPem = append(c.GetSuccessionCertificatesPem(), string(pki.EncodeCertificate(succession)))
	})
}

// clientCA is the one that signs for clients: the next one, as soon as all servers
// trust it.
func clientCA(ctx context.Context, p *etcd.Session) (string, error) {
	c, err := p.Store.Cluster(ctx)
	if err != nil || c.GetCaRotation() == nil || c.GetCaRotation().GetReplaced() {
		return c.GetCaCertificatePem(), err
	}
	servers, err := p.Store.Servers.List(ctx)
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
func (i *Issuer) LeadCAs(ctx context.Context, view *catalog.View) error {
	p, err := i.Session()
	if err != nil {
		return err
	}
	trouble := loop.ErrorLog{Log: i.Log, Message: "the authority can't be changed; trying again"}
	for ctx.Err() == nil {
		changed := view.ChangedAmong(catalog.KindServer, catalog.KindClient, catalog.KindCluster)
		if st := view.State(); st != nil && st.Cluster.GetCaRotation() != nil {
			trouble.Report(ctx, i.stepCA(ctx, p, st))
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

func (i *Issuer) stepCA(ctx context.Context, p *etcd.Session, st *catalog.State) error {
	was := st.Cluster
	if len(record.CAWaits(was, slices.Collect(st.Servers.Values()), slices.Collect(st.Clients.Values()), i.Now())) > 0 {
		return nil
	}
	reason, message := "authority-replaced", "the new authority signs for servers now"
	if was.GetCaRotation().GetReplaced() {
		reason, message = "authority-forgotten", "all have certificates of the new authority, and nobody trusts the last one any more"
		if err := forgetCAs(ctx, p, was); err != nil {
			return err
		}
	}
	done := false
	_, err := p.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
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
	i.Log.Info("the authority is being changed", "step", reason)
	return p.Store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: "cluster", SubjectId: was.GetId(), SubjectName: was.GetName(),
		ServerId: p.Identity.ServerID, Reason: reason, Message: message,
	})
}

// forgetCAs removes what is left of all but the present one.
func forgetCAs(ctx context.Context, p *etcd.Session, c *argonv1.Cluster) error {
	clients, err := p.Store.Clients.List(ctx)
	if err != nil {
		return err
	}
	for _, one := range clients {
		if one.GetAuthority() == record.CAID(c.GetCaCertificatePem()) {
			continue
		}
		if err := p.Store.Clients.Delete(ctx, one); err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return p.Store.KeepSecret(ctx, pki.CAKeySecret, pki.CAKeySecretOf(c.GetCaCertificatePem()))
}
