package cluster

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// TestConcurrentAdmissions checks that servers admitted concurrently cannot share an address or a
// single-use token.
func TestConcurrentAdmissions(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	ask := func(token, name, address string) error {
		_, request, err := pki.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		_, err = a.member.Admission.Admit(t.Context(), &argonv1.AdmitRequest{Token: token, CertificateRequest: request, Server: &argonv1.Server{
			Meta: &argonv1.Meta{Name: name}, Roles: record.AllRoles(), Address: address, ApiPort: 7440, DataPort: 7441, PeerPort: 7442, EtcdPort: 7443,
		}})
		return err
	}
	token := a.token(time.Hour)
	for _, tt := range []struct {
		name      string
		tokens    [2]string
		addresses [2]string
		want      error
	}{
		{"same address", [2]string{a.token(time.Hour), a.token(time.Hour)}, [2]string{w.prefix + "201", w.prefix + "201"}, catalog.ErrExists},
		{"same token", [2]string{token, token}, [2]string{w.prefix + "202", w.prefix + "203"}, admission.ErrToken},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var errs [2]error
			var wg sync.WaitGroup
			for i := range errs {
				wg.Go(func() {
					errs[i] = ask(tt.tokens[i], fmt.Sprint("x", i, tt.addresses[i][len(tt.addresses[i])-1:]), tt.addresses[i])
				})
			}
			wg.Wait()
			if (errs[0] == nil) == (errs[1] == nil) || !errors.Is(errors.Join(errs[:]...), tt.want) {
				t.Errorf("got %v and %v", errs[0], errs[1])
			}
		})
	}
	for _, address := range []string{"", "0.0.0.0", "::", "224.0.0.1", "a b", "a/b", "-a", "s1:7440", "fe80::1%eth0", "fd61:7267:6f6e::1"} {
		if err := ask(a.token(time.Hour), "y", address); err == nil || !strings.Contains(err.Error(), "--address") {
			t.Errorf("address %q: %v", address, err)
		}
	}
	for _, address := range []string{w.prefix + "204", "fd00::1", "s5", "s5.example.org"} {
		if !record.ValidAddress(address) {
			t.Errorf("address %q was rejected", address)
		}
	}
}

// Workloads cannot connect to a cluster port at the address of any server, and a joining server chooses its address.
func TestOnlyATrustedServerAddsAClusterPort(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	for i, step := range []struct {
		role     argonv1.Role
		admitted bool
	}{{record.RoleCompute, false}, {record.RoleVote, true}, {record.RoleCompute, true}} {
		_, request, err := pki.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		_, err = a.member.Admission.Admit(t.Context(), &argonv1.AdmitRequest{Token: a.token(time.Hour, step.role), CertificateRequest: request, Server: &argonv1.Server{
			Meta: &argonv1.Meta{Name: fmt.Sprint("n", i)}, Roles: record.AllRoles(), Address: fmt.Sprint(w.prefix, 210+i), ApiPort: 443, DataPort: 7441, PeerPort: 7442, EtcdPort: 7443,
		}})
		if (err == nil) != step.admitted {
			t.Errorf("step %d, with the role %v: %v", i, step.role, err)
		}
	}
}

// TestAdmissionWithNetworks checks that a server is rejected if its address is inside a machine
// network's subnet.
func TestAdmissionWithNetworks(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	err := a.member.Store().Networks.Create(t.Context(), &catalogv1.Network{Meta: &argonv1.Meta{Name: "shop"}, Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{w.prefix + "128/25"}}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	for host, admitted := range map[string]bool{"100": true, "200": false} {
		_, request, err := pki.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		_, err = a.member.Admission.Admit(t.Context(), &argonv1.AdmitRequest{Token: a.token(time.Hour), CertificateRequest: request, Server: &argonv1.Server{
			Meta: &argonv1.Meta{Name: "s" + host}, Roles: record.AllRoles(), Address: w.prefix + host, ApiPort: 7440, DataPort: 7441, PeerPort: 7442, EtcdPort: 7443,
		}})
		if (err == nil) != admitted {
			t.Errorf("admit %s%s: %v", w.prefix, host, err)
		}
	}
}

// TestMultiUseToken checks that a token for N servers admits exactly N, even if more join
// concurrently.
func TestMultiUseToken(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	token, rec, err := a.member.Admission.CreateToken(t.Context(), 3, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	var errs [5]error
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			_, request, err := pki.NewRequest()
			if err != nil {
				errs[i] = err
				return
			}
			_, errs[i] = a.member.Admission.Admit(t.Context(), &argonv1.AdmitRequest{Token: token, CertificateRequest: request, Server: &argonv1.Server{
				Meta: &argonv1.Meta{Name: fmt.Sprint("n", i)}, Roles: record.AllRoles(), Address: fmt.Sprint(w.prefix, 210+i), ApiPort: 7440, DataPort: 7441, PeerPort: 7442, EtcdPort: 7443,
			}})
		})
	}
	wg.Wait()
	in := 0
	for _, err := range errs {
		switch {
		case err == nil:
			in++
		case !errors.Is(err, admission.ErrToken):
			t.Error(err)
		}
	}
	if in != 3 {
		t.Errorf("admitted %d servers, want 3: %v", in, errs)
	}
	list, err := a.member.Admission.ListTokens(t.Context())
	if err != nil || len(list) != 1 || list[0].GetId() != rec.GetId() || len(list[0].GetAdmitted()) != 3 || list[0].GetUsedBy() == "" {
		t.Errorf("ListTokens = %v, %v", list, err)
	}
	if err := a.member.Admission.CheckToken(t.Context(), token); !errors.Is(err, admission.ErrToken) {
		t.Errorf("check exhausted token: got %v, want ErrToken", err)
	}
}

// TestExpiredTokenRetention checks that expired tokens are listed for the retention period and then
// deleted.
func TestExpiredTokenRetention(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	listed := func() int {
		list, err := a.member.Admission.ListTokens(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return len(list)
	}
	a.token(time.Hour)
	a.clockSkew.Store(int64(admission.TokenRetention))
	a.token(time.Hour)
	if n := listed(); n != 2 {
		t.Errorf("got %d tokens within the first token's retention period, want 2", n)
	}
	a.clockSkew.Store(int64(admission.TokenRetention + 2*time.Hour))
	a.token(time.Hour)
	if n := listed(); n != 2 {
		t.Errorf("got %d tokens after the first token's retention period, want 2", n)
	}
}

func TestAdmitRefusesLoopback(t *testing.T) {
	t.Parallel()
	a := newTestCluster(t).first()
	_, request, err := pki.NewRequest()
	mustSucceed(t, err)
	p, err := a.member.activeSession()
	mustSucceed(t, err)
	elsewhere := *p.Identity
	elsewhere.Address = "192.0.2.1"
	for i, tt := range []struct {
		address, data string
		refused       bool
	}{
		{"192.0.2.2", "", false},
		{"127.0.0.1", "", true},
		{"::1", "", true},
		{"::ffff:127.0.0.2", "", true},
		{"LocalHost", "", true},
		{"a.localhost", "", true},
		{"192.0.2.3", "127.0.0.3", true},
	} {
		tok, err := admission.ParseToken(a.token(time.Hour))
		mustSucceed(t, err)
		s := a.member.newServer(tt.address, fmt.Sprint("x", i), "", false)
		s.DataAddress = tt.data
		_, err = a.member.Admission.TryAdmit(t.Context(), &etcd.Session{Identity: &elsewhere, Store: p.Store}, tok, &argonv1.AdmitRequest{CertificateRequest: request, Server: s})
		if (err != nil) != tt.refused || err != nil && !strings.Contains(err.Error(), "loopback") {
			t.Errorf("address %q, data address %q: got %v, want refused = %v", tt.address, tt.data, err, tt.refused)
		}
	}
}
