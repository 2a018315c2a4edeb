package fabric

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/netdump"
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
	list, err := netdump.Retry(func() ([][]byte, error) {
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
