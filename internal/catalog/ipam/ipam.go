// Package ipam validates subnets and allocates addresses in them.
//
// It contains only pure subnet arithmetic. The catalog records which addresses are in use, and
// nothing in this package touches the host.
package ipam

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
)

// ErrExhausted indicates that no address or subnet is free.
var ErrExhausted = errors.New("address pool is exhausted")

// LinkLocalGateway is the link-local address of the gateway in every IPv6 network. It is the same
// on every server, so a guest's default route stays valid after the guest moves.
var LinkLocalGateway = netip.MustParseAddr("fe80::1")

// reserved is the number of addresses at the start of a subnet that machines cannot use: the
// network address and the gateway.
const reserved = 2

// These are the limits on a subnet's prefix length.
const (
	shortest4, longest4 = 8, 29
	shortest6, longest6 = 48, 120
)

// ParseSubnet parses and validates a subnet such as "10.20.0.0/16".
func ParseSubnet(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err != nil || p.Addr().Is4In6() {
		return netip.Prefix{}, fmt.Errorf("invalid subnet %.50q (want CIDR notation, such as 10.20.0.0/16 or fd12:3456:789a::/64)", text)
	}
	shortest, longest := shortest4, longest4
	if p.Addr().Is6() {
		shortest, longest = shortest6, longest6
	}
	switch {
	case p.Masked() != p:
		return netip.Prefix{}, fmt.Errorf("subnet %s has host bits set: its network address is %s, so use %s",
			p, p.Masked().Addr(), p.Masked())
	case p.Bits() < shortest || p.Bits() > longest:
		return netip.Prefix{}, fmt.Errorf("invalid subnet size %s (want /%d to /%d)", p, shortest, longest)
	case !isAssignable(p) && p.Addr().Is6():
		return netip.Prefix{}, fmt.Errorf("subnet %s is reserved: use one in fd00::/8, such as %s", p, UniqueLocal(text))
	case !isAssignable(p):
		return netip.Prefix{}, fmt.Errorf("subnet %s is reserved: use one in 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16", p)
	}
	return p, nil
}

// isAssignable reports whether a subnet's addresses can be assigned to hosts.
func isAssignable(p netip.Prefix) bool {
	for _, special := range []string{"0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8"} {
		if p.Overlaps(netip.MustParsePrefix(special)) {
			return false
		}
	}
	return true
}

// Gateway returns the address of a subnet's gateway.
func Gateway(p netip.Prefix) netip.Addr { return nth(p, 1) }

// Check returns an error if a machine cannot use the given address in a subnet.
func Check(p netip.Prefix, a netip.Addr) error {
	if a == Gateway(p) {
		return fmt.Errorf("address %s is reserved for the gateway", a)
	}
	return CheckHost(p, a)
}

// Free returns an address that is not taken, or ErrExhausted if there is none. The owner argument
// names the object that will get the address, and the search starts at an offset derived from that
// name. Concurrent allocations therefore rarely collide, and a released address is rarely reused
// immediately.
func Free(p netip.Prefix, owner string, taken func(netip.Addr) bool) (netip.Addr, error) {
	a, found := search(nth(p, reserved), hosts(p), owner, taken)
	if !found {
		return a, fmt.Errorf("allocate address in %s: %w", p, ErrExhausted)
	}
	return a, nil
}

// FreeSubnet returns a subnet with the given prefix length that lies inside the prefix "within" and
// overlaps no subnet in "others". It returns ErrExhausted if there is none.
func FreeSubnet(within netip.Prefix, length int, others []netip.Prefix) (netip.Prefix, error) {
	step := uint64(1) << (within.Addr().BitLen() - length)
	for i := range uint64(1) << (length - within.Bits()) {
		p := netip.PrefixFrom(nth(within, i*step), length)
		if Overlapping(p, others) < 0 {
			return p, nil
		}
	}
	return netip.Prefix{}, fmt.Errorf("allocate subnet in %s: %w", within, ErrExhausted)
}

// UniqueLocal returns a unique local IPv6 subnet (RFC 4193). Its global ID is pseudo-random and
// determined by seed.
func UniqueLocal(seed string) netip.Prefix {
	sum := sha256.Sum256([]byte(seed))
	a := [16]byte{0: 0xfd}
	copy(a[1:6], sum[:])
	return netip.PrefixFrom(netip.AddrFrom16(a), 64)
}

// Overlapping returns the index of the first subnet in the list that overlaps p, or -1 if none
// does.
func Overlapping(p netip.Prefix, others []netip.Prefix) int {
	return slices.IndexFunc(others, p.Overlaps)
}

// hosts returns the number of addresses available to machines in a subnet. IPv6 subnets are capped
// at the size of the IPv4 address space.
func hosts(p netip.Prefix) uint64 {
	free := min(p.Addr().BitLen()-p.Bits(), 32)
	return 1<<free - reserved - 1 // exclude the broadcast address
}

func last(p netip.Prefix) netip.Addr { return nth(p, 1<<min(p.Addr().BitLen()-p.Bits(), 63)-1) }

// nth returns the address at offset n in a subnet.
func nth(p netip.Prefix, n uint64) netip.Addr { return addOffset(p.Addr(), n) }

func addOffset(a netip.Addr, n uint64) netip.Addr {
	b := a.As16()
	low, carry := bits.Add64(binary.BigEndian.Uint64(b[8:]), n, 0)
	binary.BigEndian.PutUint64(b[8:], low)
	binary.BigEndian.PutUint64(b[:8], binary.BigEndian.Uint64(b[:8])+carry)
	if a.Is4() {
		return netip.AddrFrom16(b).Unmap()
	}
	return netip.AddrFrom16(b)
}
