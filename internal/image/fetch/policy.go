// Package fetch makes HTTP requests to URLs that users, web servers and registries choose.
//
// Its transport prevents server-side request forgery: it connects to public addresses only,
// unless the operator's allow list says otherwise (docs/decisions/0070).
package fetch

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// ErrNotAllowed is returned for a destination that is neither public nor on the allow list.
var ErrNotAllowed = errors.New("not on the import allow list")

// Policy decides which destinations are allowed. The zero value allows public addresses.
type Policy struct {
	// Allow is the operator's allow list; see CheckAllowList. Invalid entries allow nothing.
	Allow []string
	// Servers are addresses of the cluster's hosts. They are blocked even if they are public.
	Servers []netip.Addr
}

// check returns ErrNotAllowed unless the policy allows a connection to host. addr is the IP address
// that host resolved to. If addr is zero, the connection is allowed only if the host name is on the
// allow list.
func (p Policy) check(host string, addr netip.Addr, port uint16) error {
	addr = canonical(addr)
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	if isPublic(addr) && !slices.Contains(p.Servers, addr) {
		return nil
	}
	for _, text := range p.Allow {
		if e, err := parseEntry(text); err == nil && e.matches(host, addr, port) {
			return nil
		}
	}
	refusal := &NotAllowedError{Endpoint: net.JoinHostPort(host, strconv.Itoa(int(port)))}
	if _, err := parseEntry(refusal.Endpoint); err == nil {
		refusal.Entry = refusal.Endpoint
	}
	return refusal
}

// NotAllowedError identifies a destination that the policy rejects. It wraps ErrNotAllowed.
type NotAllowedError struct {
	// Endpoint is the host and port. A redirect can set the host to any text.
	Endpoint string
	// Entry is the allow list entry that would permit the endpoint. It is empty if the endpoint
	// cannot be written as a valid entry. Unlike Endpoint, Entry is safe to include in a command
	// that the operator may paste.
	Entry string
}

// Error names the rejected endpoint.
func (e *NotAllowedError) Error() string {
	return fmt.Sprintf("%s has no public address outside the cluster and is %v", e.Endpoint, ErrNotAllowed)
}

// Unwrap returns ErrNotAllowed.
func (e *NotAllowedError) Unwrap() error { return ErrNotAllowed }

// canonical removes the zone, and unwraps IPv4-mapped and NAT64 (RFC 6052) addresses.
func canonical(a netip.Addr) netip.Addr {
	a = a.Unmap().WithZone("")
	if netip.MustParsePrefix("64:ff9b::/96").Contains(a) {
		return netip.AddrFrom4([4]byte(a.AsSlice()[12:]))
	}
	return a
}

// reserved are the special-purpose ranges (RFC 6890) that package netip has no predicate for.
var reserved = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),
	netip.MustParsePrefix("100.64.0.0/10"), // carrier-grade NAT, VPNs, some cloud metadata services
	netip.MustParsePrefix("192.0.0.0/24"),
	netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("240.0.0.0/4"),
	netip.MustParsePrefix("::/3"),      // includes IPv4-compatible and local NAT64 addresses
	netip.MustParsePrefix("2001::/32"), // Teredo
	netip.MustParsePrefix("2002::/16"), // 6to4
	netip.MustParsePrefix("fec0::/10"), // site-local
}

func isPublic(a netip.Addr) bool {
	return a.IsGlobalUnicast() && !a.IsPrivate() && !slices.ContainsFunc(reserved, func(p netip.Prefix) bool { return p.Contains(a) })
}

// entry is one item of an allow list. It has either a prefix or a name. Port 0 matches any port.
type entry struct {
	prefix netip.Prefix
	name   string
	port   uint16
}

var hostName = regexp.MustCompile(`^(\*\.)?([a-z0-9_-]+\.)*[a-z][a-z0-9-]*$`)

// CheckAllowList validates an allow list. An entry is an IP address, a CIDR prefix, a host name,
// or "*.domain" for all names below a domain. Each may end in ":port"; IPv6 then needs brackets.
func CheckAllowList(list []string) error {
	for _, text := range list {
		if _, err := parseEntry(text); err != nil {
			return err
		}
	}
	return nil
}

func parseEntry(text string) (entry, error) {
	var e entry
	invalid := fmt.Errorf("invalid entry %.80q (want an IP address, a CIDR prefix or a host name, with an optional port)", Redact(text))
	host := strings.ToLower(text)
	if h, port, err := net.SplitHostPort(host); err == nil {
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil || n == 0 {
			return e, invalid
		}
		host, e.port = h, uint16(n)
	}
	if a, err := netip.ParseAddr(host); err == nil {
		a = canonical(a)
		e.prefix = netip.PrefixFrom(a, a.BitLen())
	} else if p, err := netip.ParsePrefix(host); err == nil {
		e.prefix = p
	} else if hostName.MatchString(host) {
		e.name = host
	} else {
		return e, invalid
	}
	return e, nil
}

func (e entry) matches(host string, addr netip.Addr, port uint16) bool {
	if e.port != 0 && e.port != port {
		return false
	}
	if e.name == "" {
		return e.prefix.Contains(addr)
	}
	if suffix, wildcard := strings.CutPrefix(e.name, "*"); wildcard {
		return strings.HasSuffix(host, suffix)
	}
	return host == e.name
}
