package wireguard

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file computes the device's desired configuration, as pure functions.

// keepAlive is the persistent keepalive interval. The first keepalive is sent as soon as a peer is
// configured, which starts the WireGuard handshake. The handshake therefore completes before a
// machine sends traffic, no matter which of the two servers is configured first.
const keepAlive = 25 * time.Second

// peers returns the distinct peers of all networks.
func peers(networks []layout.Network) (list []layout.Peer) {
	for _, n := range networks {
		for _, p := range n.Peers {
			if !slices.Contains(list, p) {
				list = append(list, p)
			}
		}
	}
	return list
}

// changes returns the configuration update that sets a WireGuard device's key to this server's key,
// and its peers to exactly the desired peers. It returns nil if nothing needs to change. Sessions
// with unchanged peers are not interrupted.
func changes(has *wgtypes.Device, key wgtypes.Key, wanted []layout.Peer) (*wgtypes.Config, error) {
	c := &wgtypes.Config{}
	if has.PrivateKey != key {
		c.PrivateKey = &key
	}
	if port := layout.WireGuardPort; has.ListenPort != port {
		c.ListenPort = &port
	}
	stay := map[wgtypes.Key]bool{}
	for _, p := range wanted {
		one, err := peer(p)
		if err != nil {
			return nil, err
		}
		stay[one.PublicKey] = true
		i := slices.IndexFunc(has.Peers, func(h wgtypes.Peer) bool { return h.PublicKey == one.PublicKey })
		if i < 0 || !peerMatches(has.Peers[i], p) {
			c.Peers = append(c.Peers, one)
		}
	}
	for _, h := range has.Peers {
		if !stay[h.PublicKey] {
			c.Peers = append(c.Peers, wgtypes.PeerConfig{PublicKey: h.PublicKey, Remove: true})
		}
	}
	if c.PrivateKey == nil && c.ListenPort == nil && len(c.Peers) == 0 {
		return nil, nil
	}
	return c, nil
}

// peer returns the WireGuard peer configuration for another server. Packets to that server's
// address inside the tunnel are encrypted with its key. Packets from that address are accepted only
// from that peer.
func peer(p layout.Peer) (wgtypes.PeerConfig, error) {
	key, err := wgtypes.ParseKey(p.Key)
	if err != nil {
		return wgtypes.PeerConfig{}, fmt.Errorf("parse WireGuard key of server at %s: %w", p.Address, err)
	}
	every := keepAlive
	return wgtypes.PeerConfig{
		PublicKey: key, Endpoint: net.UDPAddrFromAddrPort(netip.AddrPortFrom(p.Address, layout.WireGuardPort)),
		PersistentKeepaliveInterval: &every,
		ReplaceAllowedIPs:           true, AllowedIPs: []net.IPNet{allowedIP(p)},
	}, nil
}

func allowedIP(p layout.Peer) net.IPNet {
	return net.IPNet{IP: p.Inner.AsSlice(), Mask: net.CIDRMask(128, 128)}
}

// peerMatches reports whether a device's peer has the desired configuration.
func peerMatches(h wgtypes.Peer, p layout.Peer) bool {
	at := h.Endpoint.AddrPort()
	own := allowedIP(p)
	return at == netip.AddrPortFrom(p.Address, layout.WireGuardPort) &&
		h.PersistentKeepaliveInterval == keepAlive && len(h.AllowedIPs) == 1 && h.AllowedIPs[0].String() == own.String()
}
