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

// This file implements online CA rotation. The progress of a rotation is stored in the cluster
// record. The leader takes the next step once record.CARotationBlockers reports that nothing blocks
// it.

// caCheckInterval is the maximum time between checks of whether a CA rotation can take its next
// step. Polling is needed because the expiry of a client certificate can unblock a step without
// changing any record.
const caCheckInterval = time.Minute

// RotateCA starts a CA rotation unless one is in progress, and returns the cluster record.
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
	// Store the new CA's key first. If the cluster record is then not updated to use this CA, the
	// next rotation deletes the key.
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
		// The succession certificate proves that the new CA replaces the old one. It is needed by
		// servers that were left out of an earlier disaster recovery. Without it, they could not
		// learn that the recovered cluster exists.
		c.SuccessionCertificatesPem = append(c.GetSuccessionCertificatesPem(), string(pki.EncodeCertificate(succession)))
	})
}

// clientCA returns the certificate of the CA that signs client certificates. During a rotation,
// that is the new CA as soon as all servers trust it.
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

// RunCARotation advances CA rotations until ctx is done. It runs on the leader.
func (i *Issuer) RunCARotation(ctx context.Context, view *catalog.View) error {
	p, err := i.Session()
	if err != nil {
		return err
	}
	errLog := loop.ErrorLog{Log: i.Log, Message: "failed to advance CA rotation; retrying"}
	for ctx.Err() == nil {
		changed := view.ChangedAmong(catalog.KindServer, catalog.KindClient, catalog.KindCluster)
		if st := view.State(); st != nil && st.Cluster.GetCaRotation() != nil {
			errLog.Report(ctx, i.stepCA(ctx, p, st))
		}
		select {
		case <-changed:
		case <-time.After(caCheckInterval):
		case <-ctx.Done():
		}
	}
	return nil
}

func (i *Issuer) stepCA(ctx context.Context, p *etcd.Session, st *catalog.State) error {
	was := st.Cluster
	if len(record.CARotationBlockers(was, slices.Collect(st.Servers.Values()), slices.Collect(st.Clients.Values()), i.Now())) > 0 {
		return nil
	}
	reason, message := "ca-replaced", "the new CA now signs server certificates"
	if was.GetCaRotation().GetReplaced() {
		reason, message = "ca-rotation-finished", "all certificates are from the new CA, and the old CA is no longer trusted"
		if err := deleteOldCAs(ctx, p, was); err != nil {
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
	i.Log.Info("advanced CA rotation", "step", reason)
	return p.Store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: "cluster", SubjectId: was.GetId(), SubjectName: was.GetName(),
		ServerId: p.Identity.ServerID, Reason: reason, Message: message,
	})
}

// deleteOldCAs deletes the keys and client certificate records of all CAs except the current one.
func deleteOldCAs(ctx context.Context, p *etcd.Session, c *argonv1.Cluster) error {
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
