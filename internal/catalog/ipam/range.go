package ipam

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"net/netip"
	"strings"
)

// This file allocates addresses in bridged networks, which are shared with hosts outside the
// cluster.

// Range is an inclusive range of addresses in a subnet.
type Range struct{ First, Last netip.Addr }

// ParseRange parses a range such as "192.0.2.100-192.0.2.150".
func ParseRange(text string) (Range, error) {
	from, to, _ := strings.Cut(text, "-")
	first, err := netip.ParseAddr(strings.TrimSpace(from))
	last, err2 := netip.ParseAddr(strings.TrimSpace(to))
	if err != nil || err2 != nil || first.BitLen() != last.BitLen() || first.Zone()+last.Zone() != "" {
		return Range{}, fmt.Errorf("invalid address range %.50q (want FIRST-LAST, such as 192.0.2.100-192.0.2.150)", text)
	}
	if last.Less(first) {
		return Range{}, fmt.Errorf("range %s-%s ends before it begins", first, last)
	}
	return Range{first, last}, nil
}

func (r Range) String() string { return r.First.String() + "-" + r.Last.String() }

// Contains reports whether an address is in the range.
func (r Range) Contains(a netip.Addr) bool {
	return a.IsValid() && a.BitLen() == r.First.BitLen() && !a.Less(r.First) && !r.Last.Less(a)
}

// Free is like the package-level Free, for a range.
func (r Range) Free(owner string, taken func(netip.Addr) bool) (netip.Addr, error) {
	low := func(a netip.Addr) uint64 { b := a.As16(); return binary.BigEndian.Uint64(b[8:]) }
	a, found := search(r.First, min(low(r.Last)-low(r.First), 1<<32)+1, owner, taken)
	if !found {
		return a, fmt.Errorf("allocate address in %s: %w", r, ErrExhausted)
	}
	return a, nil
}

// search returns a free address among n consecutive addresses, starting at the given address. See
// Free.
func search(first netip.Addr, n uint64, owner string, taken func(netip.Addr) bool) (netip.Addr, bool) {
	h := fnv.New64a()
	_, _ = h.Write([]byte(owner)) // never fails
	start := h.Sum64() % n
	for i := range n {
		if a := addOffset(first, (start+i)%n); !taken(a) {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// CheckHost returns an error if a host cannot use the given address in a subnet.
func CheckHost(p netip.Prefix, a netip.Addr) error {
	switch {
	case !p.Contains(a):
		return fmt.Errorf("address %s is not in %s", a, p)
	case a == p.Addr() || a == last(p) && a.Is4():
		return fmt.Errorf("address %s is the network or broadcast address of %s", a, p)
	}
	return nil
}
