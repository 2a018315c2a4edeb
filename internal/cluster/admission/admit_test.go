package admission

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// Anyone can request a join, so a request with an invalid token must not queue with the valid ones.
func TestInvalidTokenDoesNotWaitForOtherJoins(t *testing.T) {
	session := &etcd.Session{Store: catalog.NewStore(catalogtest.Start(t))}
	a := NewAdmitter(func() (*etcd.Session, error) { return session, nil }, time.Now, slog.New(slog.DiscardHandler))
	a.admitting <- struct{}{}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	_, err := a.Admit(ctx, &argonv1.AdmitRequest{Token: NewToken([32]byte{}).String()})
	if !errors.Is(err, ErrToken) {
		t.Errorf("Admit returned %v, want %v", err, ErrToken)
	}
}

// TestCheckNetworks checks that a server cannot join if its address lies in the subnet of a network
// that machines use.
func TestCheckNetworks(t *testing.T) {
	shop := &catalogv1.Network{Meta: &argonv1.Meta{Name: "shop"}, Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.128.0.0/16"}}},
	}}
	lan := &catalogv1.Network{Meta: &argonv1.Meta{Name: "office"}, Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Subnets: []string{"192.0.2.0/24"}, Range: "192.0.2.100-192.0.2.150"}},
	}}
	for _, tt := range []struct {
		address  string
		networks []*catalogv1.Network
		want     string
	}{
		{"10.128.3.4", nil, ""},
		{"10.129.3.4", []*catalogv1.Network{shop}, ""},
		{"s5.example.org", []*catalogv1.Network{shop}, ""},
		{"10.128.3.4", []*catalogv1.Network{shop}, "network shop"},
		{"::ffff:10.128.3.4", []*catalogv1.Network{shop}, "network shop"},
		{"192.0.2.11", []*catalogv1.Network{shop, lan}, ""},
		{"192.0.2.120", []*catalogv1.Network{shop, lan}, "address range of network office"},
	} {
		err := checkNetworks(&argonv1.Server{Address: tt.address, Roles: record.AllRoles()}, tt.networks)
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v", tt.address, err)
		}
	}
}

// TestCheckTunnels checks that servers connected by overlay networks must use the same address
// family.
func TestCheckTunnels(t *testing.T) {
	shop := &catalogv1.Network{Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.128.0.0/16"}}},
	}}
	lan := &catalogv1.Network{Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}}}
	for _, tt := range []struct {
		own, other string
		witness    bool
		network    *catalogv1.Network
		good       bool
	}{
		{"192.0.2.1", "192.0.2.2", false, shop, true},
		{"192.0.2.1", "::ffff:192.0.2.2", false, shop, true},
		{"2001:db8::1", "2001:db8::2", false, shop, true},
		{"2001:db8::1", "192.0.2.2", false, shop, false},
		{"192.0.2.1", "2001:db8::2", false, shop, false},
		{"192.0.2.1", "2001:db8::2", true, shop, true},
		{"192.0.2.1", "2001:db8::2", false, lan, true},
		{"192.0.2.1", "s2.example.org", false, shop, true},
	} {
		err := checkTunnels(&argonv1.Server{Address: tt.own, Witness: tt.witness, Roles: record.AllRoles()}, []*argonv1.Server{{Address: tt.other, Roles: record.AllRoles()}}, []*catalogv1.Network{tt.network})
		if (err == nil) != tt.good {
			t.Errorf("%s joins %s, witness: %v: %v", tt.own, tt.other, tt.witness, err)
		}
	}
}
