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

// This file answers machines in a network outside. Others there have their own DHCP server,
// and so may this host. So nothing is sent into that network, nor heard from there: each
// machine is answered at its own device, where its questions end (filter).

// itself is who answers there: an address that nobody has, on any network.
var itself = net.IPv4(169, 254, 0, 67).To4()

// resolvers are where a host says whom it asks for names. The second is there if the first
// says no more than that a service on the host itself knows.
var resolvers = []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}

// termsOfLAN has machines ask those for names whom their server asks.
func termsOfLAN(n layout.Network) terms {
	t := terms{server: itself}
	if n.Router.IsValid() {
		t.more = append(t.more, dhcpv4.WithRouter(n.Router.AsSlice()))
	}
	if list := outside(resolvers); len(list) > 0 {
		t.more = append(t.more, dhcpv4.WithDNS(list...))
	}
	return t
}

// outside are the resolvers that others than this host reach, too.
func outside(files []string) (list []net.IP) {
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

// atDevice answers one machine.
type atDevice struct {
	*os.File
	// lan is a socket that tells others there where the machine is.
	lan   int
	ended chan struct{}
}

// Close implements io.Closer.
func (a atDevice) Close() error {
	err := a.File.Close()
	<-a.ended
	return errors.Join(err, unix.Close(a.lan))
}

// BeginAt answers the machine behind a device (gateway.BeginAt).
func BeginAt(device string, now func() layout.Network) (io.Closer, error) {
	i, err := net.InterfaceByName(device)
	if err != nil {
		return nil, fmt.Errorf("device %s: %w", device, err)
	}
	f, err := listen(i)
	if err != nil {
		return nil, fmt.Errorf("listen at device %s: %w", device, err)
	}
	lan, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // it hears nothing
	if err != nil {
		return nil, errors.Join(fmt.Errorf("speak in a LAN: %w", err), f.Close())
	}
	a := atDevice{f, lan, make(chan struct{})}
	go func() {
		defer close(a.ended)
		serveAt(f, lan, i, now)
	}()
	return a, nil
}

// serveAt ends when the file is closed.
func serveAt(f io.ReadWriter, lan int, at *net.Interface, now func() layout.Network) {
	buf := make([]byte, 1<<16)
	limiter := rate.NewLimiter(requestsPerSecond, requestBurst)
	for {
		n, err := f.Read(buf)
		if errors.Is(err, unix.ENETDOWN) {
			continue // said once: it is not up yet, or its guest has ended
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
		network.Members, network.Later = slices.DeleteFunc(network.Here(), func(m layout.Member) bool { return m.Tap != at.Name }), nil
		if reply := answer(network, question); reply != nil {
			_, _ = f.Write(frame(at.HardwareAddr, question, reply)) // who hears nothing asks again
			if ip := reply.YourIPAddr.To4(); reply.MessageType() == dhcpv4.MessageTypeAck && !ip.IsUnspecified() {
				_ = announce(lan, network.Switch(), question.ClientHWAddr, ip)
			}
		}
	}
}

// The sizes of headers, and where in them something is.
const (
	linkHeader, ipHeader, udpHeader = 14, 20, 8
	ipProtocol                      = linkHeader + 9
	ipFragment                      = linkHeader + 6
)

// questions has the kernel pass nothing but what is for a DHCP server.
var questions = []bpf.Instruction{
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

// listen hears the questions that come in at a device, before any rule or bridge does.
func listen(at *net.Interface) (*os.File, error) {
	app, err := bpf.Assemble(questions)
	if err != nil {
		return nil, err
	}
	// Protocol 0: nothing comes before it is said what is to.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	filter := make([]unix.SockFilter, len(app))
	for i, one := range app {
		filter[i] = unix.SockFilter{Code: one.Op, Jt: one.Jt, Jf: one.Jf, K: one.K}
	}
	// Kernels before 4.20 can't leave out what goes the other way: it is no question.
	_ = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1)
	err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err == nil {
		all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: at.Index})
	}
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), at.Name), nil
}

var errShort = errors.New("it is too short")

// parse reads the question in a frame.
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

// frame is a reply as it is on the wire, from a hardware address of this host.
func frame(from net.HardwareAddr, question, reply *dhcpv4.DHCPv4) []byte {
	to := net.IPv4bcast.To4()
	if ip := question.ClientIPAddr.To4(); ip != nil && !ip.IsUnspecified() {
		to = ip
	}
	data := reply.ToBytes()
	head := make([]byte, ipHeader)
	head[0], head[8], head[9] = 0x45, 64, unix.IPPROTO_UDP
	binary.BigEndian.PutUint16(head[2:], uint16(ipHeader+udpHeader+len(data)))
	copy(head[12:], itself)
	copy(head[16:], to)
	binary.BigEndian.PutUint16(head[10:], checksum(head))

	ports := binary.BigEndian.AppendUint16(nil, dhcpv4.ServerPort)
	ports = binary.BigEndian.AppendUint16(ports, dhcpv4.ClientPort)
	ports = binary.BigEndian.AppendUint16(ports, uint16(udpHeader+len(data)))
	ports = append(ports, 0, 0) // no checksum, as IPv4 allows
	return bytes.Join([][]byte{question.ClientHWAddr, from, {0x08, 0x00}, head, ports, data}, nil)
}

// checksum is that of an IPv4 header (RFC 1071).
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

// announce tells the LAN where a machine is. It was on another server, perhaps, and the switches
// there send what is for it to that one until they hear something else. What it asks they don't.
func announce(lan int, bridge string, mac net.HardwareAddr, ip net.IP) error {
	at, err := unix.NewIfreq(bridge)
	if err == nil {
		err = unix.IoctlIfreq(lan, unix.SIOCGIFINDEX, at)
	}
	if err != nil {
		return fmt.Errorf("device %s: %w", bridge, err)
	}
	everybody := net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	// It asks for its own address (RFC 5227).
	arp := bytes.Join([][]byte{everybody, mac, {0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1}, mac, ip, make([]byte, 6), ip}, nil)
	return unix.Sendto(lan, arp, 0, &unix.SockaddrLinklayer{Ifindex: int(at.Uint32())})
}
