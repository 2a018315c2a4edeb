package fabric

import (
	"net/netip"
	"testing"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// A guest that has moved its IP address to an allowed MAC address, such as that of its own bridge, stays
// reachable from its gateway and from other servers.
func TestLearning(t *testing.T) {
	const at1, at2, extraMAC = "192.0.2.1", "192.0.2.2", "02:00:00:00:00:07"
	s1, s2 := newServer(t, at1), newServer(t, at2)
	networktest.Connect(s1.Host, networktest.End{Name: "eth0", Address: at1 + "/24"}, s2.Host, networktest.End{Name: "eth0", Address: at2 + "/24"})
	router, client := newGuest(t, "router", "52:54:00:00:00:02", "10.7.0.2"), newGuest(t, "client", "52:54:00:00:00:03", "10.7.0.3")
	router.start(s1)
	client.start(s2)
	where := map[*guest]string{router: at1, client: at2}
	s1.apply(viewFrom(at1, where))
	s2.apply(viewFrom(at2, where))

	router.Exceptions = &layout.Exceptions{MACs: []string{extraMAC}}
	learning := func(own, other string) layout.Network {
		n := viewFrom(own, where)
		n.Learning, n.FloodTo = true, []netip.Addr{netip.MustParseAddr(other), netip.MustParseAddr("192.0.2.3")}
		return n
	}
	s1.apply(learning(at1, at2))
	s2.apply(learning(at2, at1))
	router.Do(networktest.End{Name: "eth0", MAC: extraMAC}.Up)
	checkReachable(t, client, router)
	checkReachable(t, &guest{Host: s1.Host}, router)
}
