package layout

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TestEncrypted checks that a server knows the WireGuard keys of the other servers in an encrypted
// network, including servers that are about to receive a machine. It also checks that remote
// machines are reached through the servers' addresses inside the WireGuard tunnel.
func TestEncrypted(t *testing.T) {
	st := catalog.NewState()
	for i, id := range []string{"a", "b", "c", "d", "new"} {
		s := &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles(), Address: fmt.Sprintf("192.0.2.%d", i+1)}
		if id != "new" {
			s.Encryption = &argonv1.Encryption{PublicKey: "key of " + id}
		}
		st.Servers.Put(id, s)
	}
	yes := true
	for i, id := range []string{"plain", "secret"} {
		overlay := &argonv1.Overlay{Subnets: []string{fmt.Sprintf("10.%d.0.0/16", i)}}
		if id == "secret" {
			overlay.Encrypted = &yes
		}
		st.Networks.Put(id, &catalogv1.Network{Meta: &argonv1.Meta{Id: id}, Vni: uint32(i + 1), Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: overlay}}})
	}
	for i, m := range []struct{ on, to, network string }{
		{"a", "", "secret"}, {"b", "", "secret"}, {"b", "c", "secret"}, {"new", "", "secret"}, {"", "", "secret"}, {"a", "", "plain"}, {"d", "", "plain"},
	} {
		id := fmt.Sprint(i)
		one := &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id}, Assignment: &catalogv1.Assignment{ServerId: m.on}, Spec: &argonv1.MachineSpec{
			Networks: []*argonv1.NetworkInterface{{NetworkId: m.network, Mac: id}},
		}}
		if m.to != "" {
			one.Assignment.Migration = &argonv1.Migration{ToServerId: m.to}
		}
		st.Machines.Put(id, one)
	}
	list := Of(st, "a")
	plain, secret := list[0], list[1]
	if plain.Encrypted || plain.Peers != nil || plain.MTU() != MTU || plain.Members[1].Endpoint.String() != "192.0.2.4" {
		t.Errorf("unexpected unencrypted network %+v", plain)
	}
	if !secret.Encrypted || secret.MTU() != EncryptedMTU || secret.Members[1].Endpoint != InnerAddress("b") || secret.Members[3].Endpoint != InnerAddress("new") {
		t.Errorf("unexpected encrypted network %+v", secret)
	}
	got := map[string]string{}
	for _, p := range secret.Peers {
		if !record.TunnelPrefix.Contains(p.Inner) {
			t.Errorf("%s is not an inner address", p.Inner)
		}
		got[p.Key] = p.Address.String()
	}
	if want := "map[key of b:192.0.2.2 key of c:192.0.2.3]"; fmt.Sprint(got) != want {
		t.Errorf("got peers %v, want %s", got, want)
	}
	if InnerAddress("a") == InnerAddress("b") || len(WireGuard("a")) > 15 {
		t.Errorf("server a has device name %s and inner address %s", WireGuard("a"), InnerAddress("a"))
	}
}

// A tunnel endpoint must have the same address family as this server. The kernel rejects an
// endpoint of the other family, and one rejected entry stops the whole network. Any server could
// cause that failure by putting such an address into its own record.
func TestTunnelEndpointHasOwnAddressFamily(t *testing.T) {
	for _, tt := range []struct{ own, other, want string }{
		{"192.0.2.1", "192.0.2.2", "192.0.2.2"},
		{"192.0.2.1", "::ffff:192.0.2.2", "192.0.2.2"},
		{"192.0.2.1", "2001:db8::2", "invalid IP"},
		{"2001:db8::1", "2001:db8::2", "2001:db8::2"},
		{"2001:db8::1", "192.0.2.2", "invalid IP"},
		{"2001:db8::1", "::ffff:192.0.2.2", "invalid IP"},
		{"s1.example.org", "192.0.2.2", "192.0.2.2"},
		{"s1.example.org", "2001:db8::2", "invalid IP"},
	} {
		st := catalog.NewState()
		st.Servers.Put("own", &argonv1.Server{Address: tt.own, Roles: record.AllRoles()})
		st.Servers.Put("other", &argonv1.Server{Address: tt.other, Roles: record.AllRoles()})
		m := &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "other"}}
		if got := member(st, "own", m, &argonv1.NetworkInterface{NetworkId: "n"}).Endpoint; got.String() != tt.want {
			t.Errorf("from %s to %s: got endpoint %v, want %s", tt.own, tt.other, got, tt.want)
		}
	}
}
