package workload

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestInterfacesKeepTheirMACs(t *testing.T) {
	// A letter is a network, and a dash is user mode. Each NIC initially has its index as its MAC address.
	for _, c := range []struct{ before, after, want string }{
		{"ab", "b", "1"},
		{"ab", "ba", "10"},
		{"ab", "cb", "01"},
		{"--", "a-", "01"},
		{"a-", "-", "1"},
	} {
		var has, wanted []*argonv1.NetworkInterface
		for i, network := range c.before {
			has = append(has, &argonv1.NetworkInterface{NetworkId: strings.Trim(string(network), "-"), Mac: string(rune('0' + i))})
		}
		for _, network := range c.after {
			wanted = append(wanted, &argonv1.NetworkInterface{NetworkId: strings.Trim(string(network), "-")})
		}
		got := ""
		for _, nic := range Interfaces("m", wanted, has) {
			got += nic.GetMac()
		}
		if got != c.want {
			t.Errorf("from %s to %s: got the addresses %s, want %s", c.before, c.after, got, c.want)
		}
	}
}
