package filter

import (
	"fmt"
	"net"
	"os/exec"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestOneWorkloadCannotFillConntrack(t *testing.T) {
	// The connections of one bucket of a NIC fall into two buckets of its project. If they all fall into the same
	// one, that bucket is closed to the other workloads. With n connections per bucket, the chance is 2^-n.
	const limit = 24 * conntrackBuckets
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
		w.machine.Do(func() error { return openFlows(sender.ip, 10000+round*4*limit, 4*limit) })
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

func TestManyWorkloadsCannotFillConntrack(t *testing.T) {
	const limit = 4 * conntrackBuckets
	w := newTestbed(t)
	for i, step := range []struct {
		project string
		want    int
	}{
		{"a", limit},
		{"a", projectShares * limit},
		{"a", projectShares * limit},
		{"b", totalShares * limit},
		{"b", totalShares * limit},
		{"c", totalShares * limit},
	} {
		// A new MAC address makes the workload count as another NIC.
		address := fmt.Sprintf("52:54:00:00:01:%02x", i)
		w.network.Project, w.network.Members[0].MAC = step.project, address
		w.machine.Do(exec.Command("ip", "link", "set", "eth0", "address", address).Run)
		w.apply()
		w.server.Do(func() error { return limitConnections([]layout.Network{w.network}, limit) })
		w.machine.Do(func() error { return openFlows(webAddress, 10000+i*8*limit, 8*limit) })
		w.server.Do(func() error {
			flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
			if len(flows) < step.want-limit*3/4 || len(flows) > step.want+limit/4 {
				t.Errorf("after NIC %d, %d connections are tracked, want about %d", i, len(flows), step.want)
			}
			return err
		})
	}
}

// openFlows sends a UDP packet to each of n ports of the external host.
func openFlows(source string, firstPort, n int) error {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.ParseIP(source)})
	if err != nil {
		return err
	}
	defer conn.Close()
	for i := 0; i < n && err == nil; i++ {
		_, err = conn.WriteToUDP([]byte{0}, &net.UDPAddr{IP: net.ParseIP(externalAddress), Port: firstPort + i})
	}
	return err
}
