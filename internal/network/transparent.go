package network

import (
	"net"
	"net/netip"
)

// This file implements Publication.PreserveClientIP.

// addressOf returns the IP address of a client, which may be nil.
func addressOf(client net.Addr) netip.Addr {
	if c, ok := client.(interface{ AddrPort() netip.AddrPort }); ok {
		return c.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// targetOptions holds what a guest's server needs to know of the publications of one of the guest's ports.
type targetOptions struct {
	project          string
	preserveClientIP bool
}

func (p *Ports) setTargets(published []Publication) {
	targets := map[Target]targetOptions{}
	for _, pub := range published {
		targets[pub.Target] = targetOptions{pub.Project, pub.PreserveClientIP || targets[pub.Target].preserveClientIP}
	}
	p.targets.Store(&targets)
}

func (p *Ports) optionsOf(t Target) targetOptions {
	if targets := p.targets.Load(); targets != nil {
		return (*targets)[t]
	}
	return targetOptions{}
}

// requestFor returns the request for a client's connection. It has the client's address, so that the guest's server can divide
// its connections among clients. The exception is an address that the guest would see only because of another publication.
func (p *Ports) requestFor(pub Publication, client net.Addr) request {
	if !pub.PreserveClientIP && p.optionsOf(pub.Target).preserveClientIP {
		return request{Target: pub.Target}
	}
	return request{pub.Target, addressOf(client)}
}

// dialer returns the dialer for a connection to a local guest. Other servers are not trusted to choose
// the source address unless the port has the option.
func (p *Ports) dialer(r request, guest string) *net.Dialer {
	if !p.optionsOf(r.Target).preserveClientIP {
		return &net.Dialer{}
	}
	return p.o.Host.DialerFrom(r.client, guest, r.UDP)
}
