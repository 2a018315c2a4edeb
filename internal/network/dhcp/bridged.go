package dhcp

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/miekg/dns"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file serves DHCP to machines on a bridged network. The physical network has its own DHCP
// server, and this host may run one too, so no DHCP traffic is exchanged with the physical network.
// Each machine is served directly on its tap device, and package filter drops the machine's DHCP
// requests before they travel any further.

// bridgedServerID is the DHCP server identifier on bridged networks. No host on any network has
// this address.
var bridgedServerID = net.IPv4(169, 254, 0, 67).To4()

// resolvConfPaths lists the host's resolver configuration files. The second file is used if the
// first file lists only a local stub resolver.
var resolvConfPaths = []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}

// bridgedOptions returns the DHCP options for a bridged network. Machines on such a network use the
// same DNS resolvers as the server that runs them.
func bridgedOptions(n layout.Network) networkOptions {
	t := networkOptions{server: bridgedServerID}
	if n.Router.IsValid() {
		t.modifiers = append(t.modifiers, dhcpv4.WithRouter(n.Router.AsSlice()))
	}
	if list := externalResolvers(resolvConfPaths); len(list) > 0 {
		t.modifiers = append(t.modifiers, dhcpv4.WithDNS(list...))
	}
	return t
}

// externalResolvers returns the IPv4 resolvers that are reachable from outside this host.
func externalResolvers(files []string) (list []net.IP) {
	for _, file := range files {
		config, err := dns.ClientConfigFromFile(file)
		if err != nil {
			continue
		}
		for _, server := range config.Servers {
			if a, err := netip.ParseAddr(server); err == nil && a.Is4() && !a.IsLoopback() {
				list = append(list, a.AsSlice())
			}
		}
		if len(list) > 0 {
			break
		}
	}
	return list
}

// deviceServer serves one machine on its tap device.
type deviceServer struct {
	*os.File
	// lan is a packet socket for sending gratuitous ARP to the physical network.
	lan   int
	ended chan struct{}
}

// Close implements io.Closer.
func (a deviceServer) Close() error {
	err := a.File.Close()
	<-a.ended
	return errors.Join(err, unix.Close(a.lan))
}

// StartOnDevice starts a DHCPv4 server for the machine behind a tap device. It has the signature
// that package gateway uses to start per-device services.
func StartOnDevice(device string, now func() layout.Network) (io.Closer, error) {
	i, err := net.InterfaceByName(device)
	if err != nil {
		return nil, fmt.Errorf("device %s: %w", device, err)
	}
	f, err := listen(i)
	if err != nil {
		return nil, fmt.Errorf("listen on device %s: %w", device, err)
	}
	lan, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // protocol 0 receives nothing
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open packet socket for ARP announcements: %w", err), f.Close())
	}
	a := deviceServer{f, lan, make(chan struct{})}
	go func() {
		defer close(a.ended)
		keepServing(func() { serveDevice(f, lan, i, now) })
	}()
	return a, nil
}

// serveDevice handles requests until the file is closed.
func serveDevice(f io.ReadWriter, lan int, at *net.Interface, now func() layout.Network) {
	buf := make([]byte, 1<<16)
	limiter := rate.NewLimiter(requestsPerSecond, requestBurst)
	for {
		n, err := f.Read(buf)
		if errors.Is(err, unix.ENETDOWN) {
			continue // ENETDOWN is reported only once. The device is not up yet, or its guest has exited.
		}
		if err != nil {
			return
		}
		if !limiter.Allow() {
			continue
		}
		question, err := parse(buf[:n])
		if err != nil {
			continue
		}
		network := now()
		network.Members, network.Updates = slices.DeleteFunc(network.LocalMembers(), func(m layout.Member) bool {
			return m.Tap != at.Name
		}), nil
		if reply := replyTo(network, question); reply != nil {
			_, _ = f.Write(frame(at.HardwareAddr, question, reply)) // the client retransmits if this is lost
			if ip := reply.YourIPAddr.To4(); reply.MessageType() == dhcpv4.MessageTypeAck && !ip.IsUnspecified() {
				_ = announce(lan, network.Switch(), question.ClientHWAddr, ip)
			}
		}
	}
}

// Header sizes and field offsets.
const (
	linkHeader, ipHeader, udpHeader = 14, 20, 8
	ipProtocol                      = linkHeader + 9
	ipFragment                      = linkHeader + 6
)

// requestFilter is a BPF program that accepts only packets for a DHCP server.
var requestFilter = []bpf.Instruction{
	bpf.LoadAbsolute{Off: 12, Size: 2},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.ETH_P_IP, SkipTrue: 8},
	bpf.LoadAbsolute{Off: ipProtocol, Size: 1},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.IPPROTO_UDP, SkipTrue: 6},
	bpf.LoadAbsolute{Off: ipFragment, Size: 2},
	bpf.JumpIf{Cond: bpf.JumpBitsSet, Val: 0x1fff, SkipTrue: 4},
	bpf.LoadMemShift{Off: linkHeader},
	bpf.LoadIndirect{Off: linkHeader + 2, Size: 2},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: dhcpv4.ServerPort, SkipTrue: 1},
	bpf.RetConstant{Val: 1 << 16},
	bpf.RetConstant{Val: 0},
}

// listen opens a packet socket that receives a device's DHCP requests before any firewall rule or
// bridge sees them.
func listen(at *net.Interface) (*os.File, error) {
	program, err := bpf.Assemble(requestFilter)
	if err != nil {
		return nil, err
	}
	// Create the socket with protocol 0, so that it receives nothing until it is bound. It is bound
	// only after the BPF filter is attached.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	filter := make([]unix.SockFilter, len(program))
	for i, one := range program {
		filter[i] = unix.SockFilter{Code: one.Op, Jt: one.Jt, Jf: one.Jf, K: one.K}
	}
	// Kernels before 4.20 lack this option. That is harmless, because outgoing packets are not
	// requests.
	_ = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1)
	err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err == nil {
		all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: at.Index})
	}
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), at.Name), nil
}

var errShort = errors.New("packet is too short")

// parse parses the DHCP request in an Ethernet frame.
func parse(frame []byte) (*dhcpv4.DHCPv4, error) {
	if len(frame) < linkHeader+ipHeader {
		return nil, errShort
	}
	begin := linkHeader + int(frame[linkHeader]&0xf)*4 + udpHeader
	if len(frame) < begin {
		return nil, errShort
	}
	return dhcpv4.FromBytes(frame[begin:])
}

// frame builds the Ethernet frame for a reply, with a MAC address of this host as the source.
func frame(from net.HardwareAddr, question, reply *dhcpv4.DHCPv4) []byte {
	to := net.IPv4bcast.To4()
	if ip := question.ClientIPAddr.To4(); ip != nil && !ip.IsUnspecified() {
		to = ip
	}
	data := reply.ToBytes()
	head := make([]byte, ipHeader)
	head[0], head[8], head[9] = 0x45, 64, unix.IPPROTO_UDP
	binary.BigEndian.PutUint16(head[2:], uint16(ipHeader+udpHeader+len(data)))
	copy(head[12:], bridgedServerID)
	copy(head[16:], to)
	binary.BigEndian.PutUint16(head[10:], checksum(head))

	ports := binary.BigEndian.AppendUint16(nil, dhcpv4.ServerPort)
	ports = binary.BigEndian.AppendUint16(ports, dhcpv4.ClientPort)
	ports = binary.BigEndian.AppendUint16(ports, uint16(udpHeader+len(data)))
	ports = append(ports, 0, 0) // no checksum, as IPv4 allows
	return bytes.Join([][]byte{question.ClientHWAddr, from, {0x08, 0x00}, head, ports, data}, nil)
}

// checksum computes an IPv4 header checksum (RFC 1071).
func checksum(head []byte) uint16 {
	sum := uint32(0)
	for i := 0; i < len(head); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(head[i:]))
	}
	for sum>>16 > 0 {
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}

// announce sends a gratuitous ARP on behalf of a machine. If the machine has moved from another
// server, the physical switches keep forwarding its traffic to the old server until they learn the
// machine's new switch port. The switches cannot learn that port from the machine's DHCP requests,
// because the requests never leave this server.
func announce(lan int, bridge string, mac net.HardwareAddr, ip net.IP) error {
	at, err := unix.NewIfreq(bridge)
	if err == nil {
		err = unix.IoctlIfreq(lan, unix.SIOCGIFINDEX, at)
	}
	if err != nil {
		return fmt.Errorf("device %s: %w", bridge, err)
	}
	broadcast := net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	// An ARP announcement is a request for the sender's own address (RFC 5227).
	arp := bytes.Join([][]byte{broadcast, mac, {0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1}, mac, ip, make([]byte, 6), ip}, nil)
	return unix.Sendto(lan, arp, 0, &unix.SockaddrLinklayer{Ifindex: int(at.Uint32())})
}
