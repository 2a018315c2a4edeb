package record

import (
	"net/netip"
	"regexp"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// hostName matches a DNS name that can be used in a URL. It does not match wildcards.
var hostName = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?$`)

// TunnelPrefix holds the addresses that servers use inside the WireGuard tunnel. A server cannot have one as its address,
// because packets for it would loop.
var TunnelPrefix = netip.MustParsePrefix("fd61:7267:6f6e::/48")

// ValidAddress reports whether address is a valid server address: a unicast IP address, or a host
// name outside argon.internal. Names in that domain are reserved, because certificates use them to
// identify the holder's role.
func ValidAddress(address string) bool {
	if ip, err := netip.ParseAddr(address); err == nil {
		return ip.Zone() == "" && !ip.Unmap().IsUnspecified() && !ip.Unmap().IsMulticast() && !TunnelPrefix.Contains(ip)
	}
	return hostName.MatchString(address) && !strings.HasSuffix("."+strings.ToLower(address), ".argon.internal")
}

// Loopback reports whether an address is a loopback address or a name reserved for one. It does not
// resolve names.
func Loopback(address string) bool {
	if ip, err := netip.ParseAddr(address); err == nil {
		return ip.Unmap().IsLoopback()
	}
	return strings.HasSuffix("."+strings.ToLower(address), ".localhost")
}

// SameAddress reports whether two server addresses are spellings of the same one.
func SameAddress(a, b string) bool {
	x, errX := netip.ParseAddr(a)
	y, errY := netip.ParseAddr(b)
	if errX == nil && errY == nil {
		return x.Unmap() == y.Unmap()
	}
	return strings.EqualFold(a, b)
}

// ServerPorts returns a server's configurable TCP ports: those for the API, for volume data, for etcd's peers and for
// etcd's clients.
func ServerPorts(s *argonv1.Server) [4]uint32 {
	return [4]uint32{s.GetApiPort(), s.GetDataPort(), s.GetPeerPort(), s.GetEtcdPort()}
}
