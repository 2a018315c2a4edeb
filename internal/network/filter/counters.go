package filter

import (
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// spoofedChain counts a packet for the device that sent it, and drops the packet.
const spoofedChain = "spoofed"

// spoofed is the verdict for a packet that fails an anti-spoofing check.
var spoofed = jump(spoofedChain)

// countSpoofed adds spoofedChain. Its counters start at the values in the table that is being replaced.
func countSpoofed(c *nftables.Conn, t *nftables.Table, networks []layout.Network) {
	before, _ := SpoofedPackets() // Lost counters must not keep the rules from being installed.
	r := addChain(c, t, spoofedChain)
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			r.add(join(from(m.Tap+"\x00"), exprs{&expr.Counter{Packets: before[m.Tap]}}, drop))
		}
	}
	r.add(drop)
}

// SpoofedPackets returns the number of packets that anti-spoofing has dropped, by tap device.
func SpoofedPackets() (map[string]uint64, error) {
	c, err := connect()
	if err != nil {
		return nil, fmt.Errorf("open nftables connection: %w", err)
	}
	list, err := c.GetRules(&nftables.Table{Family: nftables.TableFamilyBridge, Name: tableName}, &nftables.Chain{Name: spoofedChain})
	if err != nil {
		return nil, fmt.Errorf("read anti-spoofing counters: %w", err)
	}
	packets := map[string]uint64{}
	for _, r := range list {
		var tap string
		for _, e := range r.Exprs {
			switch e := e.(type) {
			case *expr.Cmp:
				tap = unix.ByteSliceToString(e.Data)
			case *expr.Counter:
				packets[tap] = e.Packets
			}
		}
	}
	return packets, nil
}
