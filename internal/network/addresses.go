package network

import (
	"net"
	"net/netip"
)

// This file selects the addresses on which a published port is opened. Each address gets its own
// socket. A wildcard socket would take port 53 from the gateways and from systemd-resolved, and would
// send UDP replies from the wrong address.

// Binds reports whether a port that is published on the address bound is opened on the address a. The
// zero value binds every address, and an unspecified address binds every address of its family.
func Binds(bound, a netip.Addr) bool {
	return !bound.IsValid() || bound == a || bound.IsUnspecified() && bound.BitLen() == a.BitLen()
}

// listenAddresses returns the addresses on which to open a port. The zero value in the result stands for
// the server's own address.
func listenAddresses(bound netip.Addr, server string, host []netip.Addr) (list []netip.Addr) {
	own, _ := netip.ParseAddr(server) // zero for a host name
	if own.IsLoopback() || server == "localhost" {
		if !bound.IsValid() || !bound.IsGlobalUnicast() && bound.Is6() == own.Is6() {
			return []netip.Addr{{}}
		}
		if bound.IsUnspecified() {
			return nil
		}
	}
	// The server's address is briefly missing from the host while it moves from a NIC to a bridge.
	if own.IsValid() && Binds(bound, own) {
		list = append(list, netip.Addr{})
	}
	for _, a := range host {
		if a != own && Binds(bound, a) {
			list = append(list, a)
		}
	}
	return list
}

// Host is the network stack on which ports are published.
type Host interface {
	// Addresses returns the addresses on which ports can be opened.
	Addresses() ([]netip.Addr, error)
	// WatchAddresses returns a channel that is signalled when the addresses may have changed.
	WatchAddresses() (changed <-chan struct{}, stop func(), err error)
	// ListenConfig returns the configuration of listening sockets.
	ListenConfig() *net.ListenConfig
	// DialerFrom returns a dialer that connects to a guest from a client's address, if possible.
	DialerFrom(client netip.Addr, guest string, udp bool) *net.Dialer
}

// plainHost is a Host with ordinary sockets and no further addresses.
type plainHost struct{}

func (plainHost) Addresses() ([]netip.Addr, error) { return nil, nil }

func (plainHost) WatchAddresses() (<-chan struct{}, func(), error) { return nil, func() {}, nil }

func (plainHost) ListenConfig() *net.ListenConfig { return &net.ListenConfig{} }

func (plainHost) DialerFrom(netip.Addr, string, bool) *net.Dialer { return &net.Dialer{} }

// readAddresses updates p.addresses. After an error, the previous addresses stay in use.
func (p *Ports) readAddresses() {
	list, err := p.o.Host.Addresses()
	if err != nil {
		p.o.Log.Warn("failed to list host addresses for published ports", "err", err)
		return
	}
	p.addresses = list
}
