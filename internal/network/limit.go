package network

import (
	"context"
	"net"
	"net/netip"

	"github.com/argon-cluster/argon/internal/host/fairshare"
	"github.com/argon-cluster/argon/internal/host/tcpmem"
)

// This file divides a server's connections for published ports among their users.

// owner identifies a project, one of its ports, or a client of that port. The later fields are zero in the first two cases.
type owner struct {
	project string
	port    Target
	client  netip.Prefix
}

// admit takes a slot until release is called. The returned context is canceled if the slot is lost.
func admit(ctx context.Context, slots *fairshare.Slots[owner], o owner) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancel(ctx)
	free := slots.Admit(o, cancel, owner{project: o.project}, owner{project: o.project, port: o.port})
	return ctx, func() {
		cancel()
		free()
	}
}

// admit takes a slot for a client's connection or flow.
func (l *listener) admit(ctx context.Context, client net.Addr) (_ context.Context, release func()) {
	l.mu.Lock()
	pub := l.pubs[0]
	l.mu.Unlock()
	return admit(ctx, l.ports.accepted, owner{pub.Project, pub.Target, fairshare.ClientOf(addressOf(client))})
}

// admitTunnel takes a slot for another server's tunnel.
func (p *Ports) admitTunnel(ctx context.Context, r request) (_ context.Context, release func()) {
	return admit(ctx, p.tunnelled, owner{p.optionsOf(r.Target).project, r.Target, fairshare.ClientOf(r.client)})
}

// countTunnel limits the kernel memory of either end of a tunnel. The data that a closed end still holds is not counted, but
// lasts only as long as the other end.
func (p *Ports) countTunnel(conn net.Conn) {
	if tcp := tcpSocket(conn); tcp != nil {
		tcpmem.LimitWindow(tcp)
		p.o.Sockets.Add(tcp)
	}
}
