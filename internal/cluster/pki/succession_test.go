package pki

import (
	"crypto/x509"
	"net"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TestSuccessionIsProven checks that, after a disaster recovery, only a server of the recovered
// cluster can prove that the old cluster has been replaced.
func TestSuccessionIsProven(t *testing.T) {
	now := time.Now()
	first, second := newTestCA(t), newTestCA(t)
	succession, err := first.CertifySuccession(second, "c", 2, now)
	if err != nil {
		t.Fatal(err)
	}
	show := func(a *CA) *Credentials {
		key, request, err := NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		cert, err := a.IssueServer(request, &argonv1.Server{Meta: &argonv1.Meta{Id: "x", Name: "x"}, Roles: record.AllRoles(), Address: net.IPv4(127, 0, 0, 1).String()}, "", time.Now()) // A certificate must not predate its CA.
		if err != nil {
			t.Fatal(err)
		}
		keyPEM, err := EncodeKey(key)
		if err != nil {
			t.Fatal(err)
		}
		creds, err := NewCredentials(EncodeCertificate(a.Cert), EncodeCertificate(cert), keyPEM)
		if err != nil {
			t.Fatal(err)
		}
		return creds
	}
	if n := supersededBy(append(chainOf(t, show(second)), succession), first.Cert); n != 2 {
		t.Errorf("valid proof: got incarnation %d, want 2", n)
	}
	abandoned, err := first.CertifySuccession(newTestCA(t), "c", 1, now)
	if err != nil {
		t.Fatal(err)
	}
	if n := supersededBy(append(chainOf(t, show(second)), abandoned, succession), first.Cert); n != 2 {
		t.Errorf("proof of a recovery during a CA rotation: got incarnation %d, want 2", n)
	}
	third := newTestCA(t) // The second incarnation has rotated its CA.
	change, err := second.CertifySuccession(third, "c", 2, now)
	if err != nil {
		t.Fatal(err)
	}
	if n := supersededBy(append(chainOf(t, show(third)), succession, change), first.Cert); n != 2 {
		t.Errorf("proof across a CA rotation: got incarnation %d, want 2", n)
	}
	if n := supersededBy(append(chainOf(t, show(newTestCA(t))), succession), first.Cert); n != 0 {
		t.Errorf("replayed proof: got incarnation %d, want 0", n)
	}
	if n := supersededBy(append(chainOf(t, show(second)), succession), newTestCA(t).Cert); n != 0 {
		t.Errorf("proof for another cluster: got incarnation %d, want 0", n)
	}
}

func newTestCA(t *testing.T) *CA {
	t.Helper()
	a, err := NewCA("c", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func chainOf(t *testing.T, c *Credentials) []*x509.Certificate {
	t.Helper()
	var chain []*x509.Certificate
	for _, der := range c.Bundle().Certificate.Certificate {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		chain = append(chain, cert)
	}
	return chain
}
