package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// client issues a client certificate and returns the ID of the CA that signed it.
func (s *testServer) client(name string) string {
	s.w.t.Helper()
	_, text := s.issueClient(name)
	cert, err := pki.ParseCertificate([]byte(text))
	if err != nil {
		s.w.t.Fatal(err)
	}
	for _, ca := range s.member.creds.Bundle().Trusted {
		if cert.CheckSignatureFrom(ca) == nil {
			return record.CAID(string(pki.EncodeCertificate(ca)))
		}
	}
	s.w.t.Fatal("client certificate is signed by an untrusted CA")
	return ""
}

// waitRotationBlockedBy waits until the CA rotation has exactly one blocker, whose description
// starts with the given prefix.
func (w *testCluster) waitRotationBlockedBy(asked *testServer, what string) {
	w.t.Helper()
	w.until("CA rotation", func() error {
		st := asked.view.State()
		waits := record.CARotationBlockers(st.Cluster, slices.Collect(st.Servers.Values()), slices.Collect(st.Clients.Values()), time.Now())
		if len(waits) != 1 || !strings.HasPrefix(waits[0].GetText(), what) {
			return fmt.Errorf("blocked by %q", waits)
		}
		return nil
	})
}

// All servers keep working during a CA rotation. First, all servers trust both the old and the new
// CA. Next, clients get new certificates. Then servers get new certificates. Finally, the old CA is
// dropped.
func TestCARotation(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c, d := w.first(), w.join(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	if _, err := a.appEtcd().Put(t.Context(), "k", "v"); err != nil {
		t.Fatal(err)
	}
	w.waitForAppEtcdMembers(a, a, b, c)
	before := pki.CAIDs(a.member.creds.Bundle().Trusted)[0]
	if by := a.client("alice"); by != before {
		t.Errorf("signed by %s, want %s", by, before)
	}
	old := d.member.creds.Bundle().Certificate
	changed, err := a.member.Issuer.RotateCA(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if again, err := b.member.Issuer.RotateCA(t.Context()); err != nil || again.GetCaRotation().GetOtherCaCertificatePem() != changed.GetCaRotation().GetOtherCaCertificatePem() {
		t.Errorf("second RotateCA did not join the rotation in progress: %v", err)
	}
	next := record.CAID(changed.GetCaRotation().GetOtherCaCertificatePem())
	w.waitRotationBlockedBy(a, "client alice ")
	for _, s := range w.all {
		s.checkWritable()
		if got := s.member.creds.Bundle(); record.CAID(string(pki.EncodeCertificate(got.Signer))) != before {
			t.Errorf("%s presents a certificate that alice does not trust yet", s.member.Name())
		}
	}
	if by := a.client("alice"); by != next {
		t.Errorf("signed by %s, want %s", by, next)
	}
	w.until("end of the CA rotation", func() error {
		for _, s := range w.all {
			if got := pki.CAIDs(s.member.creds.Bundle().Trusted); !slices.Equal(got, []string{next}) {
				return fmt.Errorf("%s trusts %q", s.member.Name(), got)
			}
			for _, etcd := range []*etcd.Member{&s.member.catalogEtcd, &s.member.appEtcd} {
				if got := etcd.TrustedCAs(); got != nil && !slices.Equal(got, []string{next}) {
					return fmt.Errorf("an etcd member on %s trusts %q", s.member.Name(), got)
				}
			}
		}
		return nil
	})
	for _, s := range w.all {
		s.checkWritable()
	}
	if res, err := d.appEtcd().Get(t.Context(), "k"); err != nil || len(res.Kvs) != 1 {
		t.Errorf("app data after rotation: %v, %v", res, err)
	}
	if _, err := a.member.Store().GetSecret(t.Context(), pki.CAKeySecret); !errors.Is(err, catalog.ErrNotFound) {
		t.Errorf("old CA key: %v, want ErrNotFound", err)
	}
	// A certificate from the old CA must now be rejected everywhere, including by etcd.
	bundle, stranger := *d.member.creds.Bundle(), &pki.Credentials{Superseded: pki.NewSignal()}
	bundle.Certificate = old
	stranger.Current.Store(&bundle)
	if err := handshake(t, a.member.ServerTLS(0), d.member.ClientTLS("")); err != nil {
		t.Error(err)
	}
	cli, err := etcd.NewClient(stranger, []string{identity.URL(a.options.Address, 7443)}, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := cli.Get(ctx, "x"); err == nil {
		t.Error("etcd accepts a certificate from the old CA")
	}
	// Servers can still join and restart.
	e := w.join()
	e.checkWritable()
	b.down()
	b.open()
	b.up()
	b.checkWritable()
}
