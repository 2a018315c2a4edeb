package fabric

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Route returns the source address and device that this host would use to reach an address, without
// sending anything. The device is empty if there is no route.
func Route(to netip.Addr) (source netip.Addr, device string, err error) {
	list, err := netlink.RouteGet(to.AsSlice())
	if errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH) {
		return source, "", nil
	}
	if err != nil {
		return source, "", fmt.Errorf("look up route to %s: %w", to, err)
	}
	for _, r := range list {
		source, _ = netip.AddrFromSlice(r.Src)
		if l, err := netlink.LinkByIndex(r.LinkIndex); err == nil {
			device = l.Attrs().Name
		}
	}
	return source.Unmap(), device, nil
}
