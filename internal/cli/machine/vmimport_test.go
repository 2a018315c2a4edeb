package machine

import (
	"fmt"
	"net/netip"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/p2v"
)

func TestPlaceNICs(t *testing.T) {
	nic := func(mac, address string) p2v.NIC {
		return p2v.NIC{MAC: mac, Addresses: []netip.Addr{netip.MustParseAddr(address)}}
	}
	had := []p2v.NIC{nic("a", "198.51.100.1"), nic("b", "192.0.2.7"), nic("c", "192.0.2.8")}
	subnets := []subnet{{"default", netip.MustParsePrefix("10.128.0.0/16")}, {"office", netip.MustParsePrefix("192.0.2.0/24")}}
	for want, asked := range map[string][]*argonv1.NetworkInterface{
		"2 notes; a default []; b office [192.0.2.7]; c  []": nil,
		"1 notes; x office [192.0.2.9]":                      {{Mac: "x", NetworkId: "office", Addresses: []string{"192.0.2.9"}}},
	} {
		s := &argonv1.MachineSpec{Networks: asked}
		got := fmt.Sprint(len(placeNICs(s, had, subnets)), " notes")
		for _, n := range s.GetNetworks() {
			got += fmt.Sprintf("; %s %s %v", n.GetMac(), n.GetNetworkId(), n.GetAddresses())
		}
		if got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
