package record

import (
	"net/netip"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// HostAddresses are all addresses of a server's host that the cluster knows, that which others
// reach it at first.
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
