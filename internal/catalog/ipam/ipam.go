// Package ipam says which addresses there are in a network, and finds free ones.
//
// What lives here: arithmetic on subnets: functions on values. What must not: who has
// which address (the catalog knows), and anything that touches this host.
package ipam

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"net/netip"
)

// ErrExhausted: no address, or no subnet, is free.
var ErrExhausted = errors.New("none is free")

// Link is the address that the gateway of every network with IPv6 has on its link, on every
// server: who was told the way out on one finds it on the next.
var Link = netip.MustParseAddr("fe80::1")

// reserved are the first addresses of a subnet that no machine has: the one that names
// it, and the gateway's.
const reserved = 2

// The sizes that a subnet can have, in bits of its prefix.
const (
	shortest4, longest4 = 8, 29
	shortest6, longest6 = 48, 120
)

// ParseSubnet reads a subnet, such as "10.20.0.0/16".
func ParseSubnet(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err != nil || p.Addr().Is4In6() {
		return netip.Prefix{}, fmt.Errorf("%.50q is no subnet: write it like 10.20.0.0/16 or fd12:3456:789a::/64", text)
	}
	shortest, longest := shortest4, longest4
	if p.Addr().Is6() {
		shortest, longest = shortest6, longest6
	}
	switch {
	case p.Masked() != p:
		return netip.Prefix{}, fmt.Errorf("subnet %s begins at %s: write %s", p, p.Masked().Addr(), p.Masked())
	case p.Bits() < shortest || p.Bits() > longest:
		return netip.Prefix{}, fmt.Errorf("subnet %s: give one of /%d to /%d", p, shortest, longest)
	case !ordinary(p) && p.Addr().Is6():
		return netip.Prefix{}, fmt.Errorf("subnet %s is not for machines: take one of fd00::/8, such as %s", p, UniqueLocal(text))
	case !ordinary(p):
		return netip.Prefix{}, fmt.Errorf("subnet %s is not for machines: take one of 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16", p)
	}
	return p, nil
}

// ordinary reports whether hosts can have the addresses of a subnet.
func ordinary(p netip.Prefix) bool {
	for _, special := range []string{"0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8"} {
		if p.Overlaps(netip.MustParsePrefix(special)) {
			return false
		}
	}
	return true
}

// Gateway is the address of a subnet's gateway.
func Gateway(p netip.Prefix) netip.Addr { return nth(p, 1) }

// Check says why a machine can't have an address of a subnet; nil if it can.
func Check(p netip.Prefix, a netip.Addr) error {
	if a == Gateway(p) {
		return fmt.Errorf("address %s is the gateway's", a)
	}
	return CheckHost(p, a)
}

// Free finds an address that is not taken. Where it begins to look depends on who it is
// for: those who look at the same time seldom find the same, and one that was given back
// a moment ago is seldom given away at once. ErrExhausted if there is none.
func Free(p netip.Prefix, whom string, taken func(netip.Addr) bool) (netip.Addr, error) {
	a, found := search(nth(p, reserved), hosts(p), whom, taken)
	if !found {
		return a, fmt.Errorf("an address in %s: %w", p, ErrExhausted)
	}
	return a, nil
}

// FreeSubnet finds a part of a range that overlaps none of others. ErrExhausted if there
// is none.
func FreeSubnet(within netip.Prefix, length int, others []netip.Prefix) (netip.Prefix, error) {
	step := uint64(1) << (within.Addr().BitLen() - length)
	for i := range uint64(1) << (length - within.Bits()) {
		p := netip.PrefixFrom(nth(within, i*step), length)
		if Overlapping(p, others) < 0 {
			return p, nil
		}
	}
	return netip.Prefix{}, fmt.Errorf("a subnet in %s: %w", within, ErrExhausted)
}

// UniqueLocal is a subnet that is hardly anybody else's (RFC 4193): what follows fd is as good as
// random, and always the same for the same seed.
func UniqueLocal(seed string) netip.Prefix {
	sum := sha256.Sum256([]byte(seed))
	a := [16]byte{0: 0xfd}
	copy(a[1:6], sum[:])
	return netip.PrefixFrom(netip.AddrFrom16(a), 64)
}

// Overlapping is the first of others that a subnet has addresses in common with; -1:
// none.
func Overlapping(p netip.Prefix, others []netip.Prefix) int {
	for i, o := range others {
		if p.Overlaps(o) {
			return i
		}
	}
	return -1
}

// hosts is how many machines a subnet has addresses for; of IPv6 no more are used than
// IPv4 has.
func hosts(p netip.Prefix) uint64 {
	free := min(p.Addr().BitLen()-p.Bits(), 32)
	return 1<<free - reserved - 1 // without the last: that is for all
}

func last(p netip.Prefix) netip.Addr { return nth(p, 1<<min(p.Addr().BitLen()-p.Bits(), 63)-1) }

// nth is the address that is so many behind a subnet's first.
func nth(p netip.Prefix, n uint64) netip.Addr { return behind(p.Addr(), n) }

func behind(a netip.Addr, n uint64) netip.Addr {
	b := a.As16()
	low, carry := bits.Add64(binary.BigEndian.Uint64(b[8:]), n, 0)
	binary.BigEndian.PutUint64(b[8:], low)
	binary.BigEndian.PutUint64(b[:8], binary.BigEndian.Uint64(b[:8])+carry)
	if a.Is4() {
		return netip.AddrFrom16(b).Unmap()
	}
	return netip.AddrFrom16(b)
}
