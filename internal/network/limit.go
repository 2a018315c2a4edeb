package network

import (
	"context"
	"net"

	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/host/fairshare"
	"github.com/argon-cluster/argon/internal/host/tcpmem"
)

// This file divides a server's connections for published ports among their users.

// flowsPerSecond limits the new UDP flows of a project on one server. One forged datagram can cost a TLS handshake.
const flowsPerSecond = 500

// slots has a slot for each connection, which counts for its project, its Target and its client.
type slots = fairshare.Slots[any]

// admit takes a slot until release is called. The returned context is canceled if the slot is lost.
func admit(ctx context.Context, s *slots, project string, r request) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancel(ctx)
	free := s.Admit(project, cancel, r.Target, fairshare.ClientOf(r.client))
	return ctx, func() {
		cancel()
		free()
	}
}

// admit takes a slot for a client's connection or flow.
func (l *listener) admit(ctx context.Context, client net.Addr) (_ context.Context, release func()) {
	pub := l.first()
	return admit(ctx, l.ports.accepted, pub.Project, request{pub.Target, addressOf(client)})
}

// allowFlow enforces flowsPerSecond.
func (l *listener) allowFlow() bool {
	limiter, _ := l.ports.newFlows.LoadOrStore(l.first().Project, rate.NewLimiter(flowsPerSecond, flowsPerSecond))
	return limiter.(*rate.Limiter).Allow()
}

func (l *listener) first() Publication {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pubs[0]
}

// countTunnel limits the kernel memory of either end of a tunnel. The data that a closed end still holds is not counted, but
// lasts only as long as the other end.
func (p *Ports) countTunnel(conn net.Conn) {
	if tcp := tcpSocket(conn); tcp != nil {
		tcpmem.LimitWindow(tcp)
		p.o.Sockets.Add(tcp)
	}
}
