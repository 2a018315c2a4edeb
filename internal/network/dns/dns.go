// Package dns implements the DNS server on each network's gateway.
//
// It answers forward and reverse queries for the network's machines, as a pure function of the
// network, and forwards all other queries to this server's resolvers. It never resolves names in
// other networks, which machines cannot reach.
package dns

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/layout"
)

const (
	// recordTTL is the TTL of answers, in seconds. It is short because a machine that is recreated
	// with the same name has a different address.
	recordTTL = 5
	// maxForwards is the maximum number of queries per network that may be waiting for an upstream
	// resolver.
	maxForwards = 512
	// maxStreams is the maximum number of TCP connections per network.
	maxStreams = 128
	// shutdownTimeout bounds the wait for pending replies when a network is removed.
	shutdownTimeout = time.Second
	// resolvConf lists this host's resolvers.
	resolvConf = "/etc/resolv.conf"
	// timeout is how long to wait for each upstream resolver.
	timeout = 3 * time.Second
)

// service is the DNS server of one network.
type service struct {
	now      func() layout.Network
	forwards *slots
	streams  *slots
	servers  []*dns.Server
}

func newService(now func() layout.Network) *service {
	return &service{now: now, forwards: newSlots(maxForwards, forwardsPerWorkload), streams: newSlots(maxStreams, streamsPerWorkload)}
}

// Start starts a DNS server on a network's gateway addresses. It has the signature that package
// gateway uses to start services.
func Start(now func() layout.Network) (io.Closer, error) {
	s := newService(now)
	// Bind to the bridge, so that hosts that merely have a route to the gateway's address are not
	// served.
	only := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), now().Bridge()) }), err)
	}}
	for _, p := range now().Subnets {
		at := net.JoinHostPort(ipam.Gateway(p).String(), "53")
		packets, err := only.ListenPacket(context.Background(), "udp", at)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.serve(&dns.Server{PacketConn: packets, Handler: s})
		streams, err := only.Listen(context.Background(), "tcp", at)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.serve(&dns.Server{Listener: streamListener{streams, s}, Handler: s, MaxTCPQueries: queriesPerStream, DecorateReader: limitQueries})
	}
	return s, nil
}

func (s *service) serve(d *dns.Server) {
	s.servers = append(s.servers, d)
	started := make(chan struct{})
	d.NotifyStartedFunc = func() { close(started) }
	go func() { _ = d.ActivateAndServe() }() // returns on Close
	<-started
}

// Close implements io.Closer.
func (s *service) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	var failed []error
	for _, d := range s.servers {
		if err := d.ShutdownContext(ctx); !errors.Is(err, context.DeadlineExceeded) { // the sockets are closed even after a timeout
			failed = append(failed, err)
		}
	}
	return errors.Join(failed...)
}

// ServeDNS implements dns.Handler.
func (s *service) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	n := s.now()
	reply := answer(n, q)
	if reply == nil && hasOwnResolvers(n, w.RemoteAddr()) {
		reply = new(dns.Msg).SetRcode(q, dns.RcodeRefused) // the client then asks its next name server
	}
	if reply == nil {
		if forwarded := s.forward(workloadAt(n, w.RemoteAddr()), w.RemoteAddr().Network(), q); forwarded != nil {
			_, _ = w.Write(forwarded) // The client retries if the reply is lost.
			return
		}
		reply = new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)
	}
	_ = w.WriteMsg(reply) // The client retries if the reply is lost.
}

// answer returns the reply to a DNS query that can be answered from the network's own records. It
// returns nil if the query must be forwarded to an upstream resolver.
func answer(n layout.Network, q *dns.Msg) *dns.Msg {
	reply := new(dns.Msg).SetReply(q)
	if len(q.Question) != 1 || q.Opcode != dns.OpcodeQuery {
		return reply.SetRcode(q, dns.RcodeNotImplemented)
	}
	reply.Authoritative, reply.RecursionAvailable = true, !n.Isolated
	about := q.Question[0]
	records, known := lookUp(n, strings.ToLower(about.Name))
	switch {
	case known && records == nil:
		reply.Rcode = dns.RcodeNameError
	case !known && n.Isolated:
		reply.Rcode = dns.RcodeRefused // forwarded queries could be used to tunnel out
	case !known:
		return nil
	}
	for _, r := range records {
		if head := r.Header(); head.Rrtype == about.Qtype {
			head.Name, head.Class, head.Ttl = about.Name, dns.ClassINET, recordTTL
			reply.Answer = append(reply.Answer, r)
		}
	}
	return reply
}

// lookUp returns the DNS records for a name. The boolean result reports whether this network's DNS
// server is authoritative for the name. If the server is authoritative and there are no records,
// the name does not exist.
func lookUp(n layout.Network, name string) (records []dns.RR, known bool) {
	zone := n.Name + "." + dhcp.Domain + "."
	if a, ok := parseReverseName(name); ok {
		for m := range n.All() {
			if slices.Contains(m.Addresses, a) {
				records = append(records, &dns.PTR{Hdr: dns.RR_Header{Rrtype: dns.TypePTR}, Ptr: m.Machine + "." + zone})
			}
		}
		return records, slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	if name == zone || name == dhcp.Domain+"." {
		return []dns.RR{}, true // These names exist but have no records (empty non-terminals).
	}
	machine := strings.TrimSuffix(strings.TrimSuffix(name, "."), "."+strings.TrimSuffix(zone, "."))
	for m := range n.All() {
		if runs := (m.Local || m.Endpoint.IsValid()) && !m.Withdrawn; m.Machine != machine && (m.App != machine || !runs) {
			continue // an app's name resolves to all its running instances
		}
		for _, a := range m.Addresses {
			if a.Is4() {
				records = append(records, &dns.A{Hdr: dns.RR_Header{Rrtype: dns.TypeA}, A: a.AsSlice()})
			} else {
				records = append(records, &dns.AAAA{Hdr: dns.RR_Header{Rrtype: dns.TypeAAAA}, AAAA: a.AsSlice()})
			}
		}
	}
	return records, dns.CountLabel(name) == 1 || dns.IsSubDomain(dhcp.Domain+".", name)
}

// parseReverseName returns the address in a reverse lookup name, such as 2.0.7.10.in-addr.arpa. or
// a nibble-format name under ip6.arpa.
func parseReverseName(name string) (netip.Addr, bool) {
	text, four := strings.CutSuffix(name, ".in-addr.arpa.")
	text, six := strings.CutSuffix(text, ".ip6.arpa.")
	parts := strings.Split(text, ".")
	slices.Reverse(parts)
	between := "."
	if six {
		for i, digit := range parts {
			if len(digit) != 1 {
				return netip.Addr{}, false
			}
			if i%4 == 3 && i < len(parts)-1 {
				parts[i] += ":"
			}
		}
		between = ""
	}
	a, err := netip.ParseAddr(strings.Join(parts, between))
	return a, err == nil && (four && a.Is4() || six && a.Is6() && len(parts) == 32)
}

// forward returns the reply of this host's resolvers in wire format, or nil if there is none.
func (s *service) forward(workload, network string, q *dns.Msg) []byte {
	if !s.forwards.acquire(workload) {
		return nil
	}
	defer s.forwards.release(workload)
	config, err := dns.ClientConfigFromFile(resolvConf)
	if err != nil {
		return nil
	}
	for _, server := range config.Servers {
		if reply, err := exchange(network, net.JoinHostPort(server, config.Port), q); err == nil {
			return reply
		}
	}
	return nil
}
