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

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file makes this host's kernel equal to plan.go.

// kernel is that of this host, as far as it is Argon's. Not safe for concurrent use.
type kernel struct {
	handle *netlink.Handle
	local  net.IP
	// serverID is this server's.
	serverID string
	// mark begins the alias of each device that this server has made.
	mark string
	// told is what each device is known to have, by its number: one that is made anew
	// has another.
	told map[int]map[entry]struct{}
	// knows are the networks that it was told all of, by their ids.
	knows map[string]layout.Network
	// rates are what guests' devices are held to, by their numbers.
	rates map[int]uint64
	// announced are addresses that came here a moment ago; see answer.go.
	announced map[netip.Addr]announcement
}

func newKernel(h *netlink.Handle, address, serverID string) *kernel {
	return &kernel{
		handle: h, local: net.ParseIP(address), serverID: serverID, mark: layout.Mark(serverID),
		told: map[int]map[entry]struct{}{}, knows: map[string]layout.Network{}, rates: map[int]uint64{}, announced: map[netip.Addr]announcement{},
	}
}

// ownNames are those of the devices that are made here.
var ownNames = regexp.MustCompile(`^` + layout.Prefix + `([bv][0-9]+|w[a-z2-7]{9})$`)

// ownKinds are what they are.
var ownKinds = []string{"bridge", "vxlan", "vlan", "wireguard", "tuntap"}

// isOwn reports whether a server has made a device: others may have names like ours.
func isOwn(l netlink.Link, mark string) bool {
	return ownNames.MatchString(l.Attrs().Name) && slices.Contains(ownKinds, l.Type()) && strings.HasPrefix(l.Attrs().Alias, mark)
}

// leftovers reports whether an earlier daemon of this server has left networks.
func leftovers(serverID string) bool {
	list, err := whole(netlink.LinkList)
	return err == nil && slices.ContainsFunc(list, func(l netlink.Link) bool { return isOwn(l, layout.Mark(serverID)) })
}

// whole asks again for a list that changed while it was read.
func whole[T any](list func() ([]T, error)) (all []T, err error) {
	for range 10 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

// forget has everything looked at again.
func (k *kernel) forget() {
	clear(k.told)
	clear(k.knows)
	clear(k.rates)
}

// links are the devices that this server has made, and all taps.
func (k *kernel) links() (map[string]netlink.Link, error) {
	list, err := whole(k.handle.LinkList)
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

// equal makes the networks, and removes all others of this server. One that fails does not
// keep the rest.
func (k *kernel) equal(networks []layout.Network) troubles {
	failed := troubles{}
	links, err := k.links()
	if err != nil {
		failed.add(ofAll, err)
		return failed
	}
	for _, n := range networks {
		if err := k.network(links, n); err != nil {
			failed.add(n.ID, fmt.Errorf("network %s: %w", n.Name, err))
		}
	}
	maps.DeleteFunc(k.knows, func(id string, _ layout.Network) bool {
		return !slices.ContainsFunc(networks, func(n layout.Network) bool { return n.ID == id })
	})
	wanted := devices(networks, k.serverID)
	for name, l := range links {
		if wanted[name] || layout.IsTap(name) { // those end with their guests
			continue
		}
		if err := k.handle.LinkDel(l); err != nil && !errors.Is(err, unix.ENODEV) { // it went with another
			failed.add(name, fmt.Errorf("remove device %s: %w", name, err))
		}
	}
	return failed
}

func (k *kernel) network(links map[string]netlink.Link, n layout.Network) error {
	if n.LAN != "" {
		return k.lan(links, n)
	}
	if !n.Isolated {
		if err := forward(n); err != nil {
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
	if err := setLocked(links[n.Tunnel()], !routedThroughTunnel(n)); err != nil {
		return err
	}
	if err := k.plugAll(links, bridge, n, n.MTU(), func(tap netlink.Link) error {
		return errors.Join(k.handle.LinkSetLearning(tap, false), k.handle.LinkSetFlood(tap, false))
	}); err != nil {
		return err
	}
	return k.learn(links, n)
}

// learn has the kernel know who is where. If it knows an earlier value of the network, that takes as
// long as much has changed.
func (k *kernel) learn(links map[string]netlink.Link, n layout.Network) error {
	were, are, follows := n.Since(k.knows[n.ID])
	delete(k.knows, n.ID) // unless all goes well
	for _, device := range []string{n.Bridge(), n.Tunnel()} {
		follows = follows && k.told[links[device].Attrs().Index] != nil // it may be another one
	}
	members := n.All()
	if follows {
		members = slices.Values(append(are, n.Here()...)) // of these a device may be new
	}
	wanted, over := entries(n, members), entries(n, slices.Values(were))
	// What is new comes first: a machine that has moved is found in its new place at once.
	for device, of := range wanted {
		if l := links[device]; l != nil { // a guest that does not run has no device yet
			if err := k.tell(l, of); err != nil {
				return err
			}
		}
	}
	for device, of := range wanted {
		l := links[device]
		if l == nil {
			continue
		}
		if !follows {
			over[device] = k.told[l.Attrs().Index]
		}
		if err := k.untell(l, missing(over[device], of), of); err != nil {
			return err
		}
	}
	k.knows[n.ID] = n
	return nil
}

// bridge makes a network's bridge, if it is not there, and gives it the gateway's addresses.
func (k *kernel) bridge(l netlink.Link, n layout.Network) (netlink.Link, error) {
	if l == nil {
		off := false
		b := &netlink.Bridge{LinkAttrs: attributes(n.Bridge(), n), MulticastSnooping: &off}
		b.HardwareAddr = gatewayMAC(n)
		if err := k.add(b, "network "+n.Name); err != nil {
			return nil, err
		}
		l = b
	}
	if err := speakIPv6(n); err != nil {
		return nil, err
	}
	has, err := whole(func() ([]netlink.Addr, error) { return k.handle.AddrList(l, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list its addresses: %w", err)
	}
	wanted := gateways(n)
	for _, a := range has {
		if !slices.Contains(wanted, a.IPNet.String()) {
			if err := k.handle.AddrDel(l, &a); err != nil {
				return nil, fmt.Errorf("take address %s away: %w", a.IPNet, err)
			}
		}
	}
	for _, text := range wanted {
		a, err := netlink.ParseAddr(text)
		if err == nil {
			if a.IP.To4() == nil {
				a.Flags = unix.IFA_F_NODAD // every server has it
			}
			err = k.handle.AddrReplace(l, a)
		}
		if err != nil {
			return nil, fmt.Errorf("give it address %s: %w", text, err)
		}
	}
	return l, nil
}

// tunnel makes the device that leads to other servers. It asks nobody there who has an
// address: the bridge answers.
func (k *kernel) tunnel(links map[string]netlink.Link, bridge netlink.Link, n layout.Network) (netlink.Link, error) {
	v, err := k.vxlan(links, n)
	if err != nil {
		return nil, err
	}
	l := links[n.Tunnel()]
	// The server may have another address.
	if old, ok := l.(*netlink.Vxlan); ok && (!old.SrcAddr.Equal(v.SrcAddr) || old.VtepDevIndex != v.VtepDevIndex) {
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
	return l, errors.Join(k.handle.LinkSetMaster(l, bridge), k.handle.LinkSetLearning(l, false), k.handle.LinkSetFlood(l, false), k.handle.LinkSetBrNeighSuppress(l, true))
}

// plugAll connects guests' devices with their network. set is done to each before packets
// pass.
func (k *kernel) plugAll(links map[string]netlink.Link, bridge netlink.Link, n layout.Network, mtu int, set func(port netlink.Link) error) error {
	for _, m := range n.Here() {
		tap := links[m.Tap]
		if tap == nil {
			continue
		}
		if err := k.hold(tap, m.Rate); err != nil {
			return fmt.Errorf("device %s of machine %s: %w", m.Tap, m.Machine, err)
		}
		if tap.Attrs().MasterIndex == bridge.Attrs().Index {
			continue
		}
		err := errors.Join(k.handle.LinkSetAlias(tap, "machine "+m.Machine), k.handle.LinkSetHardwareAddr(tap, portMAC(m)), k.handle.LinkSetMTU(tap, mtu))
		if err == nil {
			err = errors.Join(k.handle.LinkSetMaster(tap, bridge), set(tap), k.handle.LinkSetUp(tap))
		}
		if err != nil {
			return fmt.Errorf("device %s of machine %s: %w", m.Tap, m.Machine, err)
		}
	}
	return nil
}

// portMAC is the hardware address of the host's end of a machine's interface. A bridge that was
// given none takes the lowest of its ports', and its MTU, too: a server's own bridge would have
// another address with each machine that starts, and not be found for a while.
func portMAC(m layout.Member) net.HardwareAddr {
	mac, _ := net.ParseMAC(m.MAC) // the catalog has good ones only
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
		return errors.New("somebody else has made a device of that name: remove it, if nobody needs it")
	}
	if err != nil {
		return fmt.Errorf("make it: %w", err)
	}
	if err := k.handle.LinkSetAlias(l, k.mark+about); err != nil { // nobody would know whose it is
		return errors.Join(err, k.handle.LinkDel(l))
	}
	return k.handle.LinkSetUp(l)
}

// tell has a device know what is wanted.
func (k *kernel) tell(l netlink.Link, wanted map[entry]struct{}) error {
	index := l.Attrs().Index
	has := k.told[index]
	if has == nil {
		var err error
		if has, err = k.read(l); err != nil {
			return err
		}
		k.told[index] = has
	}
	for _, e := range missing(wanted, has) {
		if err := k.handle.NeighSet(e.neigh(index)); err != nil {
			return fmt.Errorf("tell %s where %s is: %w", e.device, e.mac, err)
		}
		has[e] = struct{}{}
	}
	return nil
}

// untell has a device forget what is over.
func (k *kernel) untell(l netlink.Link, over []entry, wanted map[entry]struct{}) error {
	if len(over) == 0 {
		return nil
	}
	index := l.Attrs().Index
	given := map[netip.Addr]bool{} // to others now, whom the kernel would forget with it
	for e := range wanted {
		given[e.ip] = given[e.ip] || e.kind == neighbour
	}
	for _, e := range over {
		if _, has := k.told[index][e]; !has {
			continue
		}
		if e.kind != neighbour || !given[e.ip] {
			err := k.handle.NeighDel(e.neigh(index))
			if err != nil && !errors.Is(err, unix.ENOENT) { // what took its place has removed it
				return fmt.Errorf("have %s forget where %s was: %w", e.device, e.mac, err)
			}
		}
		delete(k.told[index], e)
	}
	return nil
}

// neigh is an entry in netlink's words (rtnetlink(7), bridge(8)).
func (e entry) neigh(index int) *netlink.Neigh {
	mac, _ := net.ParseMAC(e.mac) // the catalog has good ones only
	n := &netlink.Neigh{LinkIndex: index, Family: unix.AF_BRIDGE, HardwareAddr: mac, IP: e.ip.AsSlice()}
	switch e.kind {
	case port:
		n.Flags, n.State = netlink.NTF_MASTER, netlink.NUD_NOARP // PERMANENT would be the bridge's own
	case tunnel:
		n.Flags, n.State = netlink.NTF_SELF, netlink.NUD_PERMANENT
	case neighbour:
		n.Family, n.State = unix.AF_INET, netlink.NUD_PERMANENT
		if e.ip.Is6() {
			n.Family = unix.AF_INET6
		}
	}
	return n
}

// read is what a device knows, as far as somebody has told it.
func (k *kernel) read(l netlink.Link) (map[entry]struct{}, error) {
	has := map[entry]struct{}{}
	for _, family := range []int{unix.AF_BRIDGE, unix.AF_INET, unix.AF_INET6} {
		list, err := whole(func() ([]netlink.Neigh, error) { return k.handle.NeighList(l.Attrs().Index, family) })
		if err != nil {
			return nil, fmt.Errorf("list what %s knows: %w", l.Attrs().Name, err)
		}
		for _, n := range list {
			e := entry{device: l.Attrs().Name, mac: n.HardwareAddr.String()}
			ip, _ := netip.AddrFromSlice(n.IP)
			switch {
			case family != unix.AF_BRIDGE && n.State == netlink.NUD_PERMANENT:
				e.kind, e.ip = neighbour, ip.Unmap()
			case family == unix.AF_BRIDGE && n.Flags&netlink.NTF_SELF != 0 && ip.IsValid():
				e.kind, e.ip = tunnel, ip.Unmap()
			case family == unix.AF_BRIDGE && n.Flags&netlink.NTF_SELF == 0 && n.State == netlink.NUD_NOARP:
				e.kind = port
			default:
				continue
			}
			has[e] = struct{}{}
		}
	}
	return has, nil
}

// makeCable makes a pair of devices. One of this name may be left of a daemon that has ended.
func makeCable(name, end, mac string) error {
	if err := dropCable(end); err != nil {
		return err
	}
	hardware, err := net.ParseMAC(mac)
	if err != nil {
		return err
	}
	attributes := netlink.NewLinkAttrs()
	attributes.Name = name
	err = netlink.LinkAdd(&netlink.Veth{LinkAttrs: attributes, PeerName: end, PeerHardwareAddr: hardware})
	if errors.Is(err, unix.EEXIST) {
		err = errCableTaken
	}
	return err
}

var errCableTaken = errors.New("its last container has not ended yet")

// dropCable removes a pair of devices if no container has taken its end.
func dropCable(end string) error {
	old, err := netlink.LinkByName(end)
	if err != nil {
		return nil //nolint:nilerr // there is none
	}
	if err := netlink.LinkDel(old); err != nil {
		return fmt.Errorf("remove %s: %w", end, err)
	}
	return nil
}

// openTap makes a device whose other end is the file, and which is gone when nobody has
// that open any more.
func openTap(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	f := os.NewFile(uintptr(fd), name)
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if errors.Is(err, unix.EBUSY) {
		err = errors.New("its last guest has not ended yet")
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
