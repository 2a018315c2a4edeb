package fabric

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/ingress"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/netdump"
)

// This file applies the desired state from plan.go to the kernel.

// kernel manages Argon's network state in this host's kernel. It is not safe for concurrent use.
type kernel struct {
	handle   *netlink.Handle
	local    net.IP
	serverID string
	guard    ingress.Guard
	// guarded holds the interface indexes of the taps that have the guard, by name.
	guarded map[string]int
	// mark is the alias prefix of every device that this server has created.
	mark string
	// installed caches each device's FDB and neighbour entries, by interface index. A recreated
	// device has a new index.
	installed map[int]map[entry]struct{}
	// synced holds the networks whose FDB and neighbour entries are fully installed, by network ID.
	synced map[string]layout.Network
	// rates caches the rate limit of each tap, by interface index.
	rates map[int]uint64
	// learning caches whether each tap of an overlay learns MAC addresses, by interface index.
	learning map[int]bool
	// announced holds recently acquired floating IPs with pending announcements. See floatingip.go.
	announced map[netip.Addr]announcement
	// claimed maps each floating IP whose guest exists on this host to the address's bridge.
	claimed map[netip.Addr]string
}

func newKernel(h *netlink.Handle, address, serverID string, guard ingress.Guard) *kernel {
	return &kernel{
		handle: h, local: net.ParseIP(address), serverID: serverID, mark: layout.Mark(serverID), learning: map[int]bool{},
		installed: map[int]map[entry]struct{}{}, synced: map[string]layout.Network{}, rates: map[int]uint64{},
		announced: map[netip.Addr]announcement{}, guard: guard, guarded: map[string]int{},
	}
}

// ownNames matches the names of the devices that this package creates.
var ownNames = regexp.MustCompile(`^` + layout.Prefix + `([bv][0-9]+|w[a-z2-7]{9})$`)

// ownKinds lists the link types of the devices that this package creates.
var ownKinds = []string{"bridge", "vxlan", "vlan", "wireguard", "tuntap"}

// isOwn reports whether this server created a device. mark is the alias prefix with which the
// server tags its devices. The device name alone is not enough, because other software may use
// similar names.
func isOwn(l netlink.Link, mark string) bool {
	return ownNames.MatchString(l.Attrs().Name) && slices.Contains(ownKinds, l.Type()) && strings.HasPrefix(l.Attrs().Alias, mark)
}

// hasLeftoverDevices reports whether an earlier daemon of this server left devices behind.
func hasLeftoverDevices(serverID string) bool {
	list, err := netdump.Retry(netlink.LinkList)
	return err == nil && slices.ContainsFunc(list, func(l netlink.Link) bool { return isOwn(l, layout.Mark(serverID)) })
}

// clearCache forces the kernel's state to be read again.
func (k *kernel) clearCache() {
	clear(k.installed)
	clear(k.synced)
	clear(k.rates)
	clear(k.learning)
}

// links returns the devices that this server has created, and all taps, by name.
func (k *kernel) links() (map[string]netlink.Link, error) {
	list, err := netdump.Retry(k.handle.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list network devices: %w", err)
	}
	links := map[string]netlink.Link{}
	for _, l := range list {
		if name := l.Attrs().Name; isOwn(l, k.mark) || layout.IsTap(name) {
			links[name] = l
		}
	}
	return links, nil
}

// splitArriving separates the overlays that have no bridge yet from the other networks.
func (k *kernel) splitArriving(networks []layout.Network) (present, arriving []layout.Network, err error) {
	links, err := k.links()
	for _, n := range networks {
		if n.LAN == "" && !isBridgeOf(links[n.Bridge()], n) {
			arriving = append(arriving, n)
		} else {
			present = append(present, n)
		}
	}
	return present, arriving, err
}

// isBridgeOf reports whether a device exists, and was not created for an earlier network with the same VNI.
func isBridgeOf(l netlink.Link, n layout.Network) bool {
	if l == nil {
		return false
	}
	_, id, tagged := strings.Cut(l.Attrs().Alias, idSeparator)
	return !tagged || id == n.ID // Earlier versions did not record the ID.
}

// idSeparator precedes the network's ID in the alias of a bridge.
const idSeparator = ", ID "

// reconcile creates the networks and removes this server's other networks. A failure in one network
// does not affect the others. It keeps the WireGuard device if one of the later networks needs it.
func (k *kernel) reconcile(networks []layout.Network, later ...layout.Network) networkErrors {
	failed := networkErrors{}
	links, err := k.links()
	if err != nil {
		failed.add(allNetworksKey, err)
		return failed
	}
	for _, n := range networks {
		if err := k.network(links, n); err != nil {
			failed.add(n.ID, fmt.Errorf("network %s: %w", n.Name, err))
		}
	}
	maps.DeleteFunc(k.synced, func(id string, _ layout.Network) bool {
		return !slices.ContainsFunc(networks, func(n layout.Network) bool { return n.ID == id })
	})
	maps.DeleteFunc(k.guarded, func(name string, _ int) bool { return links[name] == nil })
	wanted := devices(networks, k.serverID)
	if slices.ContainsFunc(later, func(n layout.Network) bool { return n.Encrypted }) {
		wanted[layout.WireGuard(k.serverID)] = true
	}
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			wanted[m.Tap] = true
		}
	}
	for name, l := range links {
		if wanted[name] {
			continue
		}
		if layout.IsTap(name) { // taps disappear with their guests
			failed.add(name, k.detach(l))
			continue
		}
		if err := k.handle.LinkDel(l); err != nil && !errors.Is(err, unix.ENODEV) { // ENODEV: deleted along with its parent device
			failed.add(name, fmt.Errorf("remove device %s: %w", name, err))
		}
	}
	return failed
}

// detach removes a guest's device from its bridge. A guest can keep a NIC that has left its network. The filter rules
// are also removed with the server's last network, and a frozen container that is about to be killed must not answer on
// a host bridge. The device is set down first, because its frames would otherwise enter the host's IP stack unfiltered.
func (k *kernel) detach(tap netlink.Link) error {
	if tap.Attrs().MasterIndex == 0 && tap.Attrs().Flags&net.FlagUp == 0 {
		return nil
	}
	delete(k.installed, tap.Attrs().Index)
	err := errors.Join(k.handle.LinkSetDown(tap), k.handle.LinkSetNoMaster(tap))
	if err != nil && !errors.Is(err, unix.ENODEV) { // ENODEV: the guest has exited
		return fmt.Errorf("detach device %s from its bridge: %w", tap.Attrs().Name, err)
	}
	return nil
}

func (k *kernel) network(links map[string]netlink.Link, n layout.Network) error {
	if n.LAN != "" {
		return k.bridged(links, n)
	}
	if !n.Isolated {
		if err := enableForwarding(n); err != nil {
			return err
		}
	}
	bridge, err := k.bridge(links[n.Bridge()], n)
	if err != nil {
		return fmt.Errorf("bridge %s: %w", n.Bridge(), err)
	}
	links[n.Bridge()] = bridge
	if links[n.Tunnel()], err = k.tunnel(links, bridge, n); err != nil {
		return fmt.Errorf("tunnel %s: %w", n.Tunnel(), err)
	}
	if err := setLocked(links[n.Tunnel()], !routedThroughTunnel(n) && !n.Learning); err != nil {
		return err
	}
	if err := k.attachTaps(links, bridge, n, n.MTU(), func(tap netlink.Link) error {
		return k.setLearning(tap, false)
	}); err != nil {
		return err
	}
	if err := k.syncLearning(links, n); err != nil {
		return err
	}
	return k.syncEntries(links, n)
}

// syncEntries installs a network's FDB and neighbour entries. If the entries for an earlier version
// of the network are already installed, the cost is proportional to the differences between the two
// versions.
func (k *kernel) syncEntries(links map[string]netlink.Link, n layout.Network) error {
	were, are, incremental := n.Since(k.synced[n.ID])
	delete(k.synced, n.ID) // restored on success
	for _, device := range []string{n.Bridge(), n.Tunnel()} {
		incremental = incremental && k.installed[links[device].Attrs().Index] != nil // the device may have been recreated
	}
	members := n.All()
	if incremental {
		members = slices.Values(append(are, n.LocalMembers()...)) // local members may have new devices
	}
	wanted, stale := entries(n, members), entries(n, slices.Values(were))
	// Add before deleting, so that a migrated machine is immediately reachable at its new location.
	for device, of := range wanted {
		if l := links[device]; l != nil { // a guest that is not running has no device yet
			if err := k.addEntries(l, of); err != nil {
				return err
			}
		}
	}
	for device, of := range wanted {
		l := links[device]
		if l == nil {
			continue
		}
		if !incremental {
			stale[device] = k.installed[l.Attrs().Index]
		}
		if err := k.deleteEntries(l, missing(stale[device], of), of); err != nil {
			return err
		}
	}
	k.synced[n.ID] = n
	return nil
}

// bridge creates a network's bridge if it is missing, and assigns the gateway addresses to it.
func (k *kernel) bridge(l netlink.Link, n layout.Network) (netlink.Link, error) {
	if l == nil {
		b := &netlink.Bridge{LinkAttrs: attributes(n.Bridge(), n), MulticastSnooping: new(false)}
		b.HardwareAddr = gatewayMAC(n)
		if err := k.add(b, "network "+n.Name+idSeparator+n.ID); err != nil {
			return nil, err
		}
		l = b
	}
	if l.Attrs().MTU != n.MTU() {
		if err := k.handle.LinkSetMTU(l, n.MTU()); err != nil {
			return nil, fmt.Errorf("set MTU: %w", err)
		}
	}
	if err := enableIPv6(n); err != nil {
		return nil, err
	}
	has, err := netdump.Retry(func() ([]netlink.Addr, error) { return k.handle.AddrList(l, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	wanted := gateways(n)
	for _, a := range has {
		if !slices.Contains(wanted, a.IPNet.String()) {
			if err := k.handle.AddrDel(l, &a); err != nil {
				return nil, fmt.Errorf("remove address %s: %w", a.IPNet, err)
			}
		}
	}
	for _, text := range wanted {
		a, err := netlink.ParseAddr(text)
		if err == nil {
			if a.IP.To4() == nil {
				a.Flags = unix.IFA_F_NODAD // Skip duplicate address detection, because every server has this address.
			}
			err = k.handle.AddrReplace(l, a)
		}
		if err != nil {
			return nil, fmt.Errorf("add address %s: %w", text, err)
		}
	}
	return l, nil
}

// tunnel creates a network's VXLAN device. ARP and NDP requests are not sent through it, because
// the bridge answers them. A learning network is the exception: it needs gratuitous ARP to arrive.
func (k *kernel) tunnel(links map[string]netlink.Link, bridge netlink.Link, n layout.Network) (netlink.Link, error) {
	v, err := k.vxlan(links, n)
	if err != nil {
		return nil, err
	}
	l := links[n.Tunnel()]
	// The server's address or the network's settings may have changed.
	old, ok := l.(*netlink.Vxlan)
	if ok && (!old.SrcAddr.Equal(v.SrcAddr) || old.VtepDevIndex != v.VtepDevIndex || old.Learning != v.Learning ||
		old.MTU != v.MTU) {
		if err := k.handle.LinkDel(l); err != nil {
			return nil, err
		}
		l = nil
	}
	if l == nil {
		if err := k.add(v, "network "+n.Name+", to other servers"); err != nil {
			return nil, err
		}
		l = v
	}
	if l.Attrs().MasterIndex == bridge.Attrs().Index {
		return l, nil
	}
	return l, errors.Join(k.handle.LinkSetMaster(l, bridge), k.setLearning(l, n.Learning), k.handle.LinkSetBrNeighSuppress(l, !n.Learning))
}

// attachTaps attaches the guests' devices to their network's bridge. It calls the given callback
// for each bridge port before that port starts to forward packets.
func (k *kernel) attachTaps(
	links map[string]netlink.Link, bridge netlink.Link, n layout.Network, mtu int, set func(port netlink.Link) error,
) error {
	for _, m := range n.LocalMembers() {
		tap := links[m.Tap]
		if tap == nil {
			continue
		}
		if err := errors.Join(k.protect(tap), k.setRateLimit(tap, m.Rate)); err != nil {
			return fmt.Errorf("device %s of machine %s: %w", m.Tap, m.Machine, err)
		}
		if tap.Attrs().MasterIndex == bridge.Attrs().Index {
			continue
		}
		err := errors.Join(k.handle.LinkSetHardwareAddr(tap, portMAC(m)), k.handle.LinkSetMTU(tap, mtu))
		if err == nil {
			err = errors.Join(k.handle.LinkSetMaster(tap, bridge), set(tap), k.handle.LinkSetUp(tap))
		}
		if err != nil {
			return fmt.Errorf("device %s of machine %s: %w", m.Tap, m.Machine, err)
		}
	}
	return nil
}

// protect applies the guard to a guest's device once. That also replaces the guard of an earlier version of Argon.
func (k *kernel) protect(tap netlink.Link) error {
	name, index := tap.Attrs().Name, tap.Attrs().Index
	if k.guarded[name] == index {
		return nil
	}
	err := k.guard.Protect(tap)
	if err == nil {
		k.guarded[name] = index
	}
	if errors.Is(err, unix.ENODEV) { // The guest has exited.
		return nil
	}
	return err
}

// portMAC returns the MAC address for the host side of a machine's interface. A bridge without an
// explicit MAC address adopts the lowest address among its ports, just as it adopts the lowest MTU.
// portMAC therefore returns a high address. Otherwise a host bridge could change its address, and
// be briefly unreachable, whenever a machine starts.
func portMAC(m layout.Member) net.HardwareAddr {
	mac, _ := net.ParseMAC(m.MAC) // the catalog holds only valid addresses
	mac[0] = 0xfe
	return mac
}

func attributes(name string, n layout.Network) netlink.LinkAttrs {
	a := netlink.NewLinkAttrs()
	a.Name, a.MTU = name, n.MTU()
	return a
}

func (k *kernel) add(l netlink.Link, about string) error {
	err := k.handle.LinkAdd(l)
	if errors.Is(err, unix.EEXIST) {
		return errors.New("a device with this name exists and was not created by this server; remove it if it is unused")
	}
	if err != nil {
		return fmt.Errorf("create device: %w", err)
	}
	if err := k.handle.LinkSetAlias(l, k.mark+about); err != nil { // without the alias, the device would have no known owner
		return errors.Join(err, k.handle.LinkDel(l))
	}
	return k.handle.LinkSetUp(l)
}

// addEntries installs the desired FDB and neighbour entries that a device lacks.
func (k *kernel) addEntries(l netlink.Link, wanted map[entry]struct{}) error {
	index := l.Attrs().Index
	has := k.installed[index]
	if has == nil {
		var err error
		if has, err = k.readEntries(l); err != nil {
			return err
		}
		k.installed[index] = has
	}
	for _, e := range missing(wanted, has) {
		add := k.handle.NeighSet
		if e.mac == floodMAC { // There is one such entry per server.
			add = k.handle.NeighAppend
		}
		if err := add(e.neigh(index)); err != nil {
			return fmt.Errorf("add FDB or neighbour entry for %s on %s: %w", e.mac, e.device, err)
		}
		has[e] = struct{}{}
	}
	return nil
}

// deleteEntries deletes a device's stale FDB and neighbour entries.
func (k *kernel) deleteEntries(l netlink.Link, stale []entry, wanted map[entry]struct{}) error {
	if len(stale) == 0 {
		return nil
	}
	index := l.Attrs().Index
	// Skip IP addresses that now belong to another MAC address: deleting the stale entry would remove the new one.
	reassigned := map[netip.Addr]bool{}
	for e := range wanted {
		reassigned[e.ip] = reassigned[e.ip] || e.kind == neighbourEntry
	}
	for _, e := range stale {
		if _, has := k.installed[index][e]; !has {
			continue
		}
		if e.kind != neighbourEntry || !reassigned[e.ip] {
			err := k.handle.NeighDel(e.neigh(index))
			if err != nil && !errors.Is(err, unix.ENOENT) { // ENOENT: already replaced by a newer entry
				return fmt.Errorf("delete FDB or neighbour entry for %s on %s: %w", e.mac, e.device, err)
			}
		}
		delete(k.installed[index], e)
	}
	return nil
}

// neigh converts an entry to its netlink form (rtnetlink(7), bridge(8)).
func (e entry) neigh(index int) *netlink.Neigh {
	mac, _ := net.ParseMAC(e.mac) // the catalog holds only valid addresses
	n := &netlink.Neigh{LinkIndex: index, Family: unix.AF_BRIDGE, HardwareAddr: mac, IP: e.ip.AsSlice()}
	switch e.kind {
	case portEntry:
		// Without the sticky flag, a late frame on a learning port would move the entry.
		n.Flags, n.State = netlink.NTF_MASTER|netlink.NTF_STICKY, netlink.NUD_NOARP // PERMANENT would make it a local address of the bridge
	case tunnelEntry:
		n.Flags, n.State = netlink.NTF_SELF, netlink.NUD_PERMANENT
	case neighbourEntry:
		n.Family, n.State = unix.AF_INET, netlink.NUD_PERMANENT
		if e.ip.Is6() {
			n.Family = unix.AF_INET6
		}
	}
	return n
}

// readEntries returns a device's static FDB and neighbour entries.
func (k *kernel) readEntries(l netlink.Link) (map[entry]struct{}, error) {
	has := map[entry]struct{}{}
	for _, family := range []int{unix.AF_BRIDGE, unix.AF_INET, unix.AF_INET6} {
		list, err := netdump.Retry(func() ([]netlink.Neigh, error) { return k.handle.NeighList(l.Attrs().Index, family) })
		if err != nil {
			return nil, fmt.Errorf("list FDB and neighbour entries of %s: %w", l.Attrs().Name, err)
		}
		for _, n := range list {
			e := entry{device: l.Attrs().Name, mac: n.HardwareAddr.String()}
			ip, _ := netip.AddrFromSlice(n.IP)
			switch {
			case family != unix.AF_BRIDGE && n.State == netlink.NUD_PERMANENT:
				e.kind, e.ip = neighbourEntry, ip.Unmap()
			case family == unix.AF_BRIDGE && n.Flags&netlink.NTF_SELF != 0 && ip.IsValid() && n.State&netlink.NUD_PERMANENT != 0:
				e.kind, e.ip = tunnelEntry, ip.Unmap()
			case family == unix.AF_BRIDGE && n.Flags&netlink.NTF_SELF == 0 && n.State == netlink.NUD_NOARP:
				e.kind = portEntry
			default:
				continue
			}
			has[e] = struct{}{}
		}
	}
	return has, nil
}

// createVeth creates a veth pair. It first deletes any pair with the same name. Such a pair remains
// if a container exits while no daemon runs, and closing TCP connections keep its namespace alive.
func createVeth(name, end, mac string) error {
	if err := deleteVeth(name); err != nil {
		return err
	}
	hardware, err := net.ParseMAC(mac)
	if err != nil {
		return err
	}
	attributes := netlink.NewLinkAttrs()
	attributes.Name = name
	return netlink.LinkAdd(&netlink.Veth{LinkAttrs: attributes, PeerName: end, PeerHardwareAddr: hardware})
}

// deleteVeth deletes a veth pair, if the named end is in this network namespace.
func deleteVeth(end string) error {
	old, err := netlink.LinkByName(end)
	if err != nil {
		return nil //nolint:nilerr // there is none
	}
	if err := netlink.LinkDel(old); err != nil && !errors.Is(err, unix.ENODEV) { // the kernel may be deleting it too
		return fmt.Errorf("remove %s: %w", end, err)
	}
	return nil
}

// openTap creates a tap device, which exists until the last copy of the returned queues is closed.
func openTap(name string, queues int) (files []*os.File, err error) {
	// Without IFF_TUN_EXCL, the first queue could join the device of a previous guest.
	flags := uint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR | unix.IFF_TUN_EXCL)
	if queues > 1 {
		flags |= unix.IFF_MULTI_QUEUE
	}
	for range queues {
		f, err := openQueue(name, flags)
		if err != nil {
			return nil, errors.Join(err, closeAll(files))
		}
		files = append(files, f)
		flags &^= unix.IFF_TUN_EXCL
	}
	return files, nil
}

func openQueue(name string, flags uint16) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	f := os.NewFile(uintptr(fd), name)
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(flags)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if errors.Is(err, unix.EBUSY) {
		err = errors.New("network device is in use: the previous guest has not exited yet")
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func closeAll(files []*os.File) (err error) {
	for _, f := range files {
		err = errors.Join(err, f.Close())
	}
	return err
}
