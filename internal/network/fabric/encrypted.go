package fabric

import (
	"errors"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// vxlan returns the VXLAN device that connects a network to other servers. For an encrypted
// network, the VXLAN device is bound to the WireGuard device, and is deleted when the WireGuard
// device is deleted. Traffic can therefore never take an unencrypted path.
func (k *kernel) vxlan(links map[string]netlink.Link, n layout.Network) (*netlink.Vxlan, error) {
	v := &netlink.Vxlan{
		LinkAttrs: attributes(n.Tunnel(), n), VxlanId: int(n.Number), SrcAddr: k.local, Port: layout.Port,
		Learning: n.Learning,
	}
	if n.Underlay.MainDown {
		v.SrcAddr = n.Underlay.Fallback.AsSlice()
	}
	if !n.Encrypted {
		return v, nil
	}
	through := links[layout.WireGuard(k.serverID)]
	if through == nil {
		return nil, errors.New("WireGuard device is missing")
	}
	v.SrcAddr, v.Port, v.VtepDevIndex = layout.InnerAddress(k.serverID).AsSlice(), layout.InnerPort, through.Attrs().Index
	return v, nil
}

// HasWireGuard reports whether this host's kernel supports WireGuard.
func HasWireGuard() bool {
	err := nsenter.DoInNewNetwork(func() error {
		a := netlink.NewLinkAttrs()
		a.Name = layout.WireGuard("trial")
		return netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: a})
	})
	return err == nil
}
