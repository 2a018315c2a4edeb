// Package loopback blocks guest access to services that listen on the host's loopback addresses.
//
// The block is needed because QEMU's user-mode network forwards 10.0.2.2 to the host's loopback,
// where services trust their callers to be local. The package enforces it with eBPF programs
// attached to a server's cgroups. The programs also block Argon's own ports on every address. The
// cgroups themselves are managed by package cgroup.
package loopback

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// DNSPort stays open on 127.0.0.0/8 and ::1, because the host's resolver may listen there and QEMU
// queries it on behalf of the guest.
const DNSPort = 53

// Ports lists the ports that guests may not reach, on loopback or elsewhere.
type Ports struct {
	TCP, UDP []uint16
	// TrustsRoot is a port, such as NFS's, that Exempt closes to sockets with a privileged source port. Zero means none.
	TrustsRoot uint16
	// Storage lists more TCP ports. They stay open to threads whose real group ID is StorageGroup. If StorageHosts
	// is not empty, they also stay open on all other addresses.
	Storage      []uint16
	StorageHosts []netip.Addr
	StorageGroup int32
}

// Block makes the kernel reject connect and send calls to loopback addresses or to the given ports,
// for all processes in the cgroups in d. The filter also applies to processes that are already
// running, and lasts as long as the cgroups exist. Block is idempotent. Inbound connections to a
// port that a guest has opened on loopback are unaffected.
//
// If Block returns an error, the caller must assume that no filter is in place: either cgroup v2 is
// unavailable or the kernel denied the operation.
func Block(d cgroup.Dirs, ports Ports) error {
	if d.V2 == "" {
		return errors.New("cannot filter loopback traffic: guests are not in a v2 cgroup")
	}
	group, err := os.Open(d.V2)
	if err != nil {
		return fmt.Errorf("open parent cgroup: %w", err)
	}
	defer group.Close()
	here, err := netnsCookie()
	if err != nil {
		return err
	}
	hosts, err := addressSet(ports.StorageHosts)
	if err != nil {
		return fmt.Errorf("create the set of storage hosts: %w", err)
	}
	defer hosts.Close()
	return attachFilters(group, append(onlyIn(here), refuseIPv4(ports, hosts)...), append(onlyIn(here), refuseIPv6(ports, hosts)...))
}

// Exempt overrides Block for one v2 cgroup, whose container uses the host's network. Its processes may connect to
// loopback addresses, and may bind privileged ports, which the capabilities of a user namespace do not allow. They can
// neither connect to nor bind the given ports, on any host, and cannot bind the DNS port on all addresses, because the
// gateways need it. They can connect to the reserved ports and to 127.64.0.0/10, but not bind them. Their sockets get a mark
// (SO_MARK) for the packet filter. Exempt requires Linux 5.12.
func Exempt(dir string, ports, reserved Ports, mark int32) error {
	group, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("open the container's cgroup: %w", err)
	}
	defer group.Close()
	ports.TCP, ports.Storage, ports.StorageHosts = slices.Concat(ports.TCP, ports.Storage), nil, nil // No group is exempt.
	filter := func(ports Ports, verdict int32) asm.Instructions {
		return append(refusePorts(ports, nil),
			asm.Mov.Imm(asm.R0, verdict).WithSymbol("address"), asm.Return(),
			asm.Mov.Imm(asm.R0, refuse).WithSymbol("refuse"), asm.Return())
	}
	unbindable := ports
	unbindable.TCP, unbindable.UDP = slices.Concat(ports.TCP, reserved.TCP), slices.Concat(ports.UDP, reserved.UDP)
	bind := filter(unbindable, allowPrivileged)
	connect := slices.Concat(markAgain(mark), refusePrivilegedSource(ports.TrustsRoot), filter(ports, allow))
	setMark := asm.Instructions{
		asm.Mov.Imm(asm.R2, mark), asm.StoreMem(asm.R1, offsetMark, asm.R2, asm.Word), asm.Mov.Imm(asm.R0, allow), asm.Return(),
	}
	bind4 := slices.Concat(refuseWildcardDNS(offsetIPv4), refuseForwarded(offsetIPv4), bind)
	bind6 := slices.Concat(
		refuseWildcardDNS(offsetIPv6, offsetIPv6+4, offsetIPv6+12), refuseForwarded(offsetIPv6+12, offsetIPv6, offsetIPv6+4), bind)
	return errors.Join(
		attach(group, ebpf.CGroupSock, ebpf.AttachCGroupInetSockCreate, setMark),
		attach(group, ebpf.CGroupSockAddr, ebpf.AttachCGroupInet4Bind, bind4),
		attach(group, ebpf.CGroupSockAddr, ebpf.AttachCGroupInet6Bind, bind6),
		attachFilters(group, connect, connect))
}

// markAgain returns a program fragment that marks a socket as it connects. The hook for new sockets misses the sockets that
// the kernel creates on a process's behalf, such as the subflows of MPTCP and the TCP sockets of SMC.
func markAgain(mark int32) asm.Instructions {
	const size = 4
	return asm.Instructions{
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.StoreImm(asm.RFP, -size, int64(mark), asm.Word),
		asm.Mov.Imm(asm.R2, unix.SOL_SOCKET), asm.Mov.Imm(asm.R3, unix.SO_MARK),
		asm.Mov.Reg(asm.R4, asm.RFP), asm.Add.Imm(asm.R4, -size), asm.Mov.Imm(asm.R5, size),
		asm.FnSetsockopt.Call(),
		asm.JNE.Imm(asm.R0, 0, "refuse"),
		asm.Mov.Reg(asm.R1, asm.R6),
	}
}

// refusePrivilegedSource returns a program fragment that rejects a destination port if the socket is bound to a privileged port.
func refusePrivilegedSource(port uint16) asm.Instructions {
	return asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, offsetPort, asm.Word), asm.HostTo(asm.BE, asm.R2, asm.Half),
		asm.JNE.Imm(asm.R2, int32(port), "other"),
		asm.LoadMem(asm.R2, asm.R1, offsetSocket, asm.DWord), asm.LoadMem(asm.R2, asm.R2, offsetSourcePort, asm.Word),
		asm.JEq.Imm(asm.R2, 0, "other"), asm.JLT.Imm(asm.R2, capability.FirstUnprivilegedPort, "refuse"),
		asm.Mov.Imm(asm.R2, 0).WithSymbol("other"),
	}
}

// refuseWildcardDNS returns a program fragment that rejects the DNS port if the address has zeros in the words at
// the offsets. The third word of an IPv6 address must not count, because ::ffff:0.0.0.0 is a wildcard too.
func refuseWildcardDNS(offsets ...int16) asm.Instructions {
	code := asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, offsetPort, asm.Word), asm.HostTo(asm.BE, asm.R2, asm.Half), asm.Xor.Imm(asm.R2, DNSPort),
	}
	return append(code, refuseIfZero(offsets)...)
}

// QEMU listens for the published ports of user-mode NICs in 127.64.0.0/10, because other software uses the lower
// loopback addresses.
const (
	ForwardedPrefix = 127<<24 | 64<<16
	ForwardedBits   = 10
)

// refuseForwarded returns a program fragment that rejects the addresses in ForwardedPrefix.
// The IPv4 address is at the first offset, and the words at the others must be zero.
func refuseForwarded(ipv4 int16, zeros ...int16) asm.Instructions {
	code := asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, ipv4, asm.Word), asm.HostTo(asm.BE, asm.R2, asm.Word),
		asm.RSh.Imm(asm.R2, 32-ForwardedBits), asm.Xor.Imm(asm.R2, ForwardedPrefix>>(32-ForwardedBits)),
	}
	return append(code, refuseIfZero(zeros)...)
}

// refuseIfZero returns a program fragment that rejects the call if R2 and the words at the offsets are all zero.
func refuseIfZero(offsets []int16) (code asm.Instructions) {
	for _, at := range offsets {
		code = append(code, asm.LoadMem(asm.R3, asm.R1, at, asm.Word), asm.Or.Reg(asm.R2, asm.R3))
	}
	return append(code, asm.JEq.Imm(asm.R2, 0, "refuse"))
}

func attachFilters(group *os.File, ipv4, ipv6 asm.Instructions) error {
	for at, code := range map[ebpf.AttachType]asm.Instructions{
		ebpf.AttachCGroupInet4Connect: ipv4, ebpf.AttachCGroupUDP4Sendmsg: ipv4,
		ebpf.AttachCGroupInet6Connect: ipv6, ebpf.AttachCGroupUDP6Sendmsg: ipv6,
	} {
		if err := attach(group, ebpf.CGroupSockAddr, at, code); err != nil {
			return fmt.Errorf("attach loopback filter (%v): %w", at, err)
		}
	}
	return nil
}

// addressSet returns an eBPF map whose keys are the addresses in their 16-byte form.
func addressSet(addresses []netip.Addr) (*ebpf.Map, error) {
	spec := &ebpf.MapSpec{Name: "argon_storage", Type: ebpf.Hash, KeySize: 16, ValueSize: 1, MaxEntries: uint32(1 + len(addresses))}
	for _, a := range addresses {
		spec.Contents = append(spec.Contents, ebpf.MapKV{Key: a.As16(), Value: uint8(1)})
	}
	return ebpf.NewMap(spec)
}

// netnsCookie returns the cookie of this process's network namespace, or 0 on kernels before 5.14,
// which do not expose it.
func netnsCookie() (uint64, error) {
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("get network namespace cookie: %w", err)
	}
	defer unix.Close(s)
	n, err := unix.GetsockoptUint64(s, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
	if err != nil && !errors.Is(err, unix.ENOPROTOOPT) {
		return 0, fmt.Errorf("get network namespace cookie: %w", err)
	}
	return n, nil
}

// onlyIn returns a program prologue that allows all traffic outside the given network namespace.
func onlyIn(network uint64) asm.Instructions {
	if network == 0 {
		return nil
	}
	return asm.Instructions{
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.FnGetNetnsCookie.Call(),
		asm.LoadImm(asm.R2, int64(network), asm.DWord),
		asm.JNE.Reg(asm.R0, asm.R2, "allow"),
		asm.Mov.Reg(asm.R1, asm.R6),
	}
}

// attach loads an eBPF program and attaches it to the cgroup. The new program replaces any program
// that an earlier daemon attached. The kernel runs only the program of the innermost cgroup that has one.
func attach(group *os.File, kind ebpf.ProgramType, at ebpf.AttachType, code asm.Instructions) error {
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "argon_loopback", Type: kind, AttachType: at, Instructions: code, License: "Apache-2.0",
	})
	if err != nil {
		return err
	}
	defer program.Close()
	o := link.RawAttachProgramOptions{Target: int(group.Fd()), Program: program, Attach: at, Flags: unix.BPF_F_ALLOW_OVERRIDE}
	if err = link.RawAttachProgram(o); errors.Is(err, unix.EPERM) {
		o.Flags = 0 // An earlier version attached its program without the flag. Exempt fails until the cgroup is recreated.
		return link.RawAttachProgram(o)
	}
	return err
}

// Offsets of fields in struct bpf_sock_addr (linux/bpf.h). The values are in network byte order.
const (
	offsetIPv4 = 4
	offsetIPv6 = 8
	offsetPort = 24
	// The protocol field is in host byte order.
	offsetProtocol = 36
	// The socket field points to a struct bpf_sock.
	offsetSocket = 64
)

// These are offsets of fields in struct bpf_sock. The values are in host byte order.
const offsetMark, offsetSourcePort = 16, 44

// Program verdicts. The kernel passes the address in R1 and reads the verdict from R0.
const refuse, allow = 0, 1

// allowPrivileged also sets BPF_RET_BIND_NO_CAP_NET_BIND_SERVICE.
const allowPrivileged = allow | 2

// refuseIPv4 rejects 127.0.0.0/8 except for DNS, and 0.0.0.0/8, which Linux also treats as local.
func refuseIPv4(ports Ports, hosts *ebpf.Map) asm.Instructions {
	storeMapped := asm.Instructions{
		asm.Mov.Imm(asm.R2, 0),
		asm.StoreMem(asm.RFP, keyOffset, asm.R2, asm.DWord),
		asm.Mov.Imm(asm.R2, 0xffff),
		asm.HostTo(asm.BE, asm.R2, asm.Word),
		asm.StoreMem(asm.RFP, keyOffset+8, asm.R2, asm.Word),
		asm.LoadMem(asm.R2, asm.R1, offsetIPv4, asm.Word),
		asm.StoreMem(asm.RFP, keyOffset+12, asm.R2, asm.Word),
	}
	loadAddress := asm.Instructions{asm.LoadMem(asm.R2, asm.R1, offsetIPv4, asm.Word).WithSymbol("address")}
	return slices.Concat(storeMapped, refusePorts(ports, hosts), loadAddress, checkIPv4())
}

// keyOffset is the position on the stack of the destination address, in its 16-byte form.
const keyOffset = -16

// refusePorts returns a program fragment that rejects the given ports and otherwise continues at
// the label "address". It expects the destination at keyOffset.
func refusePorts(ports Ports, hosts *ebpf.Map) asm.Instructions {
	code := asm.Instructions{
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.FnGetCurrentUidGid.Call(),
		asm.RSh.Imm(asm.R0, 32), // the group ID
		asm.Mov.Reg(asm.R1, asm.R6),
		asm.LoadMem(asm.R2, asm.R1, offsetPort, asm.Word),
		asm.HostTo(asm.BE, asm.R2, asm.Half),
		asm.LoadMem(asm.R3, asm.R1, offsetProtocol, asm.Word),
		asm.JEq.Imm(asm.R3, unix.IPPROTO_UDP, "udp"),
	}
	for _, port := range ports.TCP {
		code = append(code, asm.JEq.Imm(asm.R2, int32(port), "refuse"))
	}
	code = append(code, asm.JEq.Imm(asm.R0, ports.StorageGroup, "address"))
	if len(ports.StorageHosts) > 0 {
		code = append(code,
			asm.Mov.Reg(asm.R7, asm.R2),
			asm.LoadMapPtr(asm.R1, hosts.FD()),
			asm.Mov.Reg(asm.R2, asm.RFP),
			asm.Add.Imm(asm.R2, keyOffset),
			asm.FnMapLookupElem.Call(),
			asm.Mov.Reg(asm.R1, asm.R6),
			asm.Mov.Reg(asm.R2, asm.R7),
			asm.JEq.Imm(asm.R0, 0, "address"),
		)
	}
	for _, port := range ports.Storage {
		code = append(code, asm.JEq.Imm(asm.R2, int32(port), "refuse"))
	}
	code = append(code, asm.Ja.Label("address"), asm.Mov.Reg(asm.R2, asm.R2).WithSymbol("udp"))
	for _, port := range ports.UDP {
		code = append(code, asm.JEq.Imm(asm.R2, int32(port), "refuse"))
	}
	return code
}

// checkIPv4 returns the final fragment of a program. It expects the address in R2.
func checkIPv4() asm.Instructions {
	return append(asm.Instructions{
		asm.HostTo(asm.BE, asm.R2, asm.Word).WithSymbol("ipv4"),
		asm.RSh.Imm(asm.R2, 24),
		asm.JEq.Imm(asm.R2, 0, "refuse"),
		asm.JNE.Imm(asm.R2, 127, "allow"),
	}, checkPort()...)
}

// refuseIPv6 returns an eBPF program that rejects the addresses in ::/96, except for DNS on ::1.
// That range includes the unspecified address (::), which Linux treats as local. For IPv4-mapped
// addresses, the program applies the rules of refuseIPv4.
func refuseIPv6(ports Ports, hosts *ebpf.Map) asm.Instructions {
	var code asm.Instructions
	for at := int16(0); at < 16; at += 4 {
		code = append(code, asm.LoadMem(asm.R2, asm.R1, offsetIPv6+at, asm.Word), asm.StoreMem(asm.RFP, keyOffset+at, asm.R2, asm.Word))
	}
	code = append(append(code, refusePorts(ports, hosts)...),
		asm.LoadMem(asm.R2, asm.R1, offsetIPv6, asm.Word).WithSymbol("address"),
		asm.JNE.Imm(asm.R2, 0, "allow"),
		asm.LoadMem(asm.R2, asm.R1, offsetIPv6+4, asm.Word),
		asm.JNE.Imm(asm.R2, 0, "allow"),
		asm.LoadMem(asm.R3, asm.R1, offsetIPv6+8, asm.Word),
		asm.HostTo(asm.BE, asm.R3, asm.Word),
		asm.LoadMem(asm.R2, asm.R1, offsetIPv6+12, asm.Word),
		asm.JEq.Imm(asm.R3, 0xffff, "ipv4"),
		asm.JNE.Imm(asm.R3, 0, "allow"),
		asm.HostTo(asm.BE, asm.R2, asm.Word),
		asm.JEq.Imm(asm.R2, 1, "port"),
		asm.Ja.Label("refuse"),
	)
	return append(code, checkIPv4()...)
}

func checkPort() asm.Instructions {
	return asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, offsetPort, asm.Word).WithSymbol("port"),
		asm.HostTo(asm.BE, asm.R2, asm.Half),
		asm.JEq.Imm(asm.R2, DNSPort, "allow"),
		asm.Mov.Imm(asm.R0, refuse).WithSymbol("refuse"),
		asm.Return(),
		asm.Mov.Imm(asm.R0, allow).WithSymbol("allow"),
		asm.Return(),
	}
}
