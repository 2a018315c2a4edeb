package cluster

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// TestRevocationsSurviveClockSkew runs a server whose clock is far ahead. That server may delete
// the records of expired certificates, but must keep the records of revoked ones. By the other
// servers' clocks, the revoked certificates have not expired yet.
func TestRevocationsSurviveClockSkew(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	issue := func(name string) {
		t.Helper()
		_, request, err := pki.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := a.member.Issuer.IssueClient(t.Context(), &argonv1.IssueClientCertificateRequest{Name: name, CertificateRequest: request}, nil, time.Hour, "server s1"); err != nil {
			t.Fatal(err)
		}
	}
	issue("alice")
	issue("bob")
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
	issue("carol")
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
