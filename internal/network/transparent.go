package network

import (
	"net"
	"net/netip"
)

// This file implements Publication.PreserveClientIP.

// request returns the request for a client's connection to the backend.
func (p Publication) request(client net.Addr) request {
	r := request{Target: p.Target}
	if c, ok := client.(interface{ AddrPort() netip.AddrPort }); ok && p.PreserveClientIP {
		r.client = c.AddrPort().Addr().Unmap()
	}
	return r
}

func (p *Ports) setTransparent(published []Publication) {
	targets := map[Target]bool{}
	for _, pub := range published {
		if pub.PreserveClientIP {
			targets[pub.Target] = true
		}
	}
	p.transparent.Store(&targets)
}

// dialer returns the dialer for a connection to a local guest. Other servers are not trusted to choose
// the source address unless the port has the option.
func (p *Ports) dialer(r request, guest string) *net.Dialer {
	if targets := p.transparent.Load(); targets == nil || !(*targets)[r.Target] {
		return &net.Dialer{}
	}
	return p.o.Host.DialerFrom(r.client, guest, r.UDP)
}
