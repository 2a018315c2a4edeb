package vip

import (
	"encoding/binary"
	"math/bits"
	"net"
	"net/netip"
	"slices"

	"github.com/mdlayher/ndp"
	"golang.org/x/sys/unix"
)

// Announce sends a gratuitous ARP or unsolicited neighbour advertisement for ip on the named device.
func Announce(name string, ip netip.Addr) error {
	device, err := net.InterfaceByName(name)
	if err != nil {
		return err
	}
	build := announcement4
	if ip.Is6() {
		build = announcement6
	}
	to, packet, err := build(device.HardwareAddr, ip)
	if err != nil {
		return err
	}
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	to.Ifindex, to.Halen = device.Index, 6
	return unix.Sendto(socket, packet, 0, &to)
}

// announcement4 builds an ARP announcement (RFC 5227, section 3).
func announcement4(mac net.HardwareAddr, ip netip.Addr) (unix.SockaddrLinklayer, []byte, error) {
	packet := slices.Concat([]byte{0, 1, 8, 0, 6, 4, 0, 1}, mac, ip.AsSlice(), make([]byte, 6), ip.AsSlice())
	return unix.SockaddrLinklayer{Protocol: bits.ReverseBytes16(unix.ETH_P_ARP), Addr: [8]byte{255, 255, 255, 255, 255, 255}}, packet, nil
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
