package filter

import (
	"net"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
)

func TestOneWorkloadCannotFillConntrack(t *testing.T) {
	const limit = 4 * conntrackBuckets
	w := newTestbed(t)
	w.apply()
	w.server.Do(func() error {
		_, err := new(nftables.Conn).ListTableOfFamily(conntrackTable, nftables.TableFamilyINet)
		return err
	})
	w.server.Do(func() error { return limitConnections(limit) })
	listen(t, w.outside, externalAddress+":80")
	if !reaches(t, w.machine, webAddress, externalAddress+":80") { // resolves the neighbours
		t.Fatal("the workload cannot connect")
	}
	// Run twice. The second round shows that the connection counts survive when the other nftables
	// tables are replaced.
	for round := range 2 {
		w.apply()
		w.server.Do(func() error { return limitConnections(limit) })
		w.machine.Do(func() error {
			conn, err := net.ListenUDP("udp4", nil)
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
