package fabric

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"
	"net"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/mdlayher/ndp"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// This file implements the IPv6 parts of floating IPs (see floatingip.go).
//
// Linux answers a neighbour solicitation only if the receiving device has the address itself or has
// a proxy NDP entry for it. The bridge therefore needs a proxy entry for each floating IP. The
// entry remains after the guest exits. To keep the host from answering for that guest, package
// filter drops the neighbour advertisement once no tap device has the address.

// proxied marks Argon's proxy NDP entries, to distinguish them from any others on the host.
const proxied = netlink.NTF_PROXY | netlink.NTF_EXT_LEARNED

// removeStaleProxies deletes Argon's proxy NDP entries, except those for the addresses in the given
// map. It returns the addresses whose entries remain.
func (k *kernel) removeStaleProxies(here map[netip.Addr]string) (remaining map[netip.Addr]bool, err error) {
	list, err := retryDump(func() ([][]byte, error) {
		ask := nl.NewNetlinkRequest(unix.RTM_GETNEIGH, unix.NLM_F_DUMP)
		ask.AddData(&netlink.Ndmsg{Family: unix.AF_INET6, Flags: netlink.NTF_PROXY})
		return ask.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWNEIGH)
	})
	if err != nil {
		return nil, fmt.Errorf("list proxy NDP entries: %w", err)
	}
	remaining = map[netip.Addr]bool{}
	for _, one := range list {
		entry, failed := netlink.NeighDeserialize(one)
		if failed != nil || entry.Flags != proxied {
			continue
		}
		ip, _ := netip.AddrFromSlice(entry.IP)
		if here[ip] != "" {
			remaining[ip] = true
		} else if failed := k.handle.NeighDel(entry); failed != nil && !errors.Is(failed, unix.ENOENT) {
			err = errors.Join(err, fmt.Errorf("delete proxy NDP entry for %s: %w", ip, failed))
		}
	}
	return remaining, err
}

// addProxy adds a proxy NDP entry on a bridge for an address that is about to be added to a tap.
func (k *kernel) addProxy(bridge, tap netlink.Link, ip netip.Addr) error {
	const neighbours6 = "/proc/sys/net/ipv6/neigh"
	name := bridge.Attrs().Name
	err := errors.Join(
		writeSysctl(filepath.Join(devices6, tap.Attrs().Name, "disable_ipv6"), "0"),
		writeSysctl(filepath.Join(devices6, name, "proxy_ndp"), "1"),
		writeSysctl(filepath.Join(neighbours6, name, "proxy_delay"), "0")) // no other host answers, so there is no need to wait
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("IPv6 is disabled in this host's kernel")
	}
	if err != nil {
		return err
	}
	return k.handle.NeighSet(&netlink.Neigh{LinkIndex: bridge.Attrs().Index, Family: unix.AF_INET6, Flags: proxied, IP: ip.AsSlice()})
}

// announcement6 builds an unsolicited neighbour advertisement (RFC 4861, section 7.2.6).
func announcement6(mac net.HardwareAddr, ip netip.Addr) (to unix.SockaddrLinklayer, packet []byte, err error) {
	allNodes := netip.MustParseAddr("ff02::1")
	answer, err := ndp.MarshalMessageChecksum(&ndp.NeighborAdvertisement{
		Override: true, TargetAddress: ip, Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Target, Addr: mac}},
	}, ip, allNodes)
	header := binary.BigEndian.AppendUint16([]byte{6 << 4, 0, 0, 0}, uint16(len(answer)))
	header = append(header, unix.IPPROTO_ICMPV6, 255)
	to = unix.SockaddrLinklayer{Protocol: bits.ReverseBytes16(unix.ETH_P_IPV6), Addr: [8]byte{0x33, 0x33, 0, 0, 0, 1}}
	return to, slices.Concat(header, ip.AsSlice(), allNodes.AsSlice(), answer), err
}
