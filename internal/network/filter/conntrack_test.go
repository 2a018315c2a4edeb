package filter

import (
	"net"
	"os/exec"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestOneWorkloadCannotFillConntrack(t *testing.T) {
	const limit = 4 * conntrackBuckets
	const extraIP, extraMAC = "10.7.0.100", "00:00:5e:00:01:07"
	w := newTestbed(t)
	w.network.Members[0].Exceptions = &layout.Exceptions{IPs: prefixes(extraIP + "/32"), MACs: []string{extraMAC}}
	w.machine.Do(networktest.End{Name: "eth0", Address: extraIP + "/24"}.Up)
	setLimit := func() error { return limitConnections([]layout.Network{w.network}, limit) }
	w.apply()
	w.server.Do(func() error {
		_, err := new(nftables.Conn).ListTableOfFamily(conntrackTable, nftables.TableFamilyINet)
		return err
	})
	w.server.Do(setLimit)
	listen(t, w.outside, externalAddress+":80")
	if !reaches(t, w.machine, webAddress, externalAddress+":80") { // resolves the neighbours
		t.Fatal("the workload cannot connect")
	}
	// The later rounds show that the connection counts survive when the other nftables tables are
	// replaced, and that all addresses of a NIC share them.
	senders := []struct{ ip, mac string }{{webAddress, mac}, {webAddress, mac}, {extraIP, mac}, {extraIP, extraMAC}}
	for round, sender := range senders {
		w.machine.Do(exec.Command("ip", "link", "set", "eth0", "address", sender.mac).Run)
		w.apply()
		w.server.Do(setLimit)
		w.machine.Do(func() error {
			conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.ParseIP(sender.ip)})
			if err != nil {
				return err
			}
			defer conn.Close()
			for i := 0; i < 8*limit && err == nil; i++ {
				_, err = conn.WriteToUDP([]byte{0}, &net.UDPAddr{IP: net.ParseIP(externalAddress), Port: 10000 + round*8*limit + i})
			}
			return err
		})
	}
	w.server.Do(func() error {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
		if len(flows) < limit/2 || len(flows) > limit*3/2 {
			t.Errorf("%d connections are tracked, want about %d", len(flows), limit)
		}
		return err
	})
	w.db.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP("10.7.0.1")}) })
	if !reaches(t, w.db, "10.7.0.3", externalAddress+":80") {
		t.Error("another workload cannot connect")
	}
}
