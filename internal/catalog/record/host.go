package record

import (
	"net/netip"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// HostAddresses returns all known addresses of a server's host, starting with its advertised
// address.
func HostAddresses(s *argonv1.Server) (list []netip.Addr) {
	if a, err := netip.ParseAddr(s.GetAddress()); err == nil {
		list = append(list, a.Unmap())
	}
	for _, text := range s.GetHostAddresses() {
		if p, err := netip.ParsePrefix(text); err == nil {
			list = append(list, p.Addr())
		}
	}
	return list
}
