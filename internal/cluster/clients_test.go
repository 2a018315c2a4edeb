package cluster

import (
	"crypto"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// issueClient signs and records a client certificate.
func (s *testServer) issueClient(name string) (key crypto.Signer, certificatePEM string) {
	t := s.w.t
	t.Helper()
	key, request, err := pki.NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	req := &argonv1.IssueClientCertificateRequest{Name: name, CertificateRequest: request}
	certificatePEM, issued, err := s.member.Issuer.SignClient(t.Context(), req, time.Hour)
	if err == nil {
		err = s.member.Store().Clients.Create(t.Context(), issued)
	}
	if err != nil {
		t.Fatal(err)
	}
	return key, certificatePEM
}

// TestRevocationsSurviveClockSkew runs a server whose clock is far ahead. That server may delete
// the records of expired certificates, but must keep the records of revoked ones. By the other
// servers' clocks, the revoked certificates have not expired yet.
func TestRevocationsSurviveClockSkew(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	a.issueClient("alice")
	a.issueClient("bob")
	clients := a.member.Store().Clients
	list, err := clients.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range list {
		if c.GetClient() == "alice" {
			c.Revoked = timestamppb.Now()
			if err := clients.Put(t.Context(), c); err != nil {
				t.Fatal(err)
			}
		}
	}
	a.clockSkew.Store(int64(40 * 24 * time.Hour))
	a.issueClient("carol")
	if list, err = clients.List(t.Context()); err != nil {
		t.Fatal(err)
	}
	known := map[string]*argonv1.ClientCertificate{}
	for _, c := range list {
		known[c.GetClient()] = c
	}
	if known["alice"].GetRevoked() == nil || known["bob"] != nil || known["carol"] == nil {
		t.Errorf("client certificates after a 40-day clock jump: %v", list)
	}
}
