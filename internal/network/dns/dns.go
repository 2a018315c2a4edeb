// Package dns implements the DNS server on each network's gateway.
//
// It answers forward and reverse queries for the members of the client's overlay networks, as a pure
// function of those networks, and forwards all other queries to this server's resolvers. It never
// resolves names in other networks, which the client cannot reach.
package dns

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/network/layout"
)

const (
	// recordTTL is the TTL of answers, in seconds. It is short because a machine that is recreated
	// with the same name has a different address.
	recordTTL = 5
	// maxQueries is the maximum number of queries per network that may be waiting for their lookup.
	maxQueries = 1024
	// maxForwards is the maximum number of queries per network that may be waiting for an upstream
	// resolver.
	maxForwards = 512
	// maxStreams is the maximum number of TCP connections per network.
	maxStreams = 128
	// shutdownTimeout bounds the wait for pending replies when a network is removed. It is short, because a workload can
	// make its replies wait, and the setup of all other networks waits too.
	shutdownTimeout = 20 * time.Millisecond
	// resolvConf lists this host's resolvers.
	resolvConf = "/etc/resolv.conf"
	// timeout is how long to wait for each upstream resolver.
	timeout = 3 * time.Second
)

// service is the DNS server of one network.
type service struct {
	now      func() layout.Network
	all      func() []layout.Network
	queries  *slots
	forwards *slots
	streams  *slots
	servers  []*dns.Server
	// lookingUp keeps a network to one core. A lookup scans all members, and thousands of them at once would delay
	// the renewal of the server's lease.
	lookingUp sync.Mutex
}

func newService(now func() layout.Network) *service {
	return &service{
		now: now, queries: newSlots(maxQueries, queriesPerWorkload), forwards: newSlots(maxForwards, forwardsPerWorkload),
		streams: newSlots(maxStreams, streamsPerWorkload),
	}
}

// Start starts a DNS server on a network's gateway addresses. now returns that network, and all
// returns every network on this server.
func Start(now func() layout.Network, all func() []layout.Network) (io.Closer, error) {
	s := newService(now)
	s.all = all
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
		s.serve(&dns.Server{PacketConn: limitDatagrams(packets), Handler: s})
		streams, err := only.Listen(context.Background(), "tcp", at)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.serve(&dns.Server{
			Listener: streamListener{streams, s}, Handler: s, MaxTCPQueries: queriesPerStream, DecorateReader: limitQueries,
		})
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
	_ = panics.Run(func() { s.respond(w, q) }) // The client times out.
}

func (s *service) respond(w dns.ResponseWriter, q *dns.Msg) {
	n := s.now()
	client := memberAt(n, w.RemoteAddr())
	reply, accepted := s.lookUp(client.Machine, func() *dns.Msg { return answer(scopeOf(n, s.all(), clientIP(w.RemoteAddr())), q) })
	if !accepted {
		return // The client retries.
	}
	if reply == nil && client.OwnResolvers {
		reply = new(dns.Msg).SetRcode(q, dns.RcodeRefused) // the client then asks its next name server
	}
	if reply == nil {
		if forwarded := s.forward(client.Machine, w.RemoteAddr().Network(), q); forwarded != nil {
			_, _ = w.Write(forwarded) // The client retries if the reply is lost.
			return
		}
		reply = new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)
	}
	if w.RemoteAddr().Network() == "udp" { // An app can have more instances than fit in a datagram.
		reply.Truncate(dns.MinMsgSize)
	}
	_ = w.WriteMsg(reply) // The client retries if the reply is lost.
}

// lookUp runs one lookup at a time. It does not accept a lookup while the workload has too many that are waiting.
func (s *service) lookUp(workload string, lookup func() *dns.Msg) (reply *dns.Msg, accepted bool) {
	if !s.queries.acquire(workload) {
		return nil, false
	}
	defer s.queries.release(workload)
	s.lookingUp.Lock()
	defer s.lookingUp.Unlock()
	return lookup(), true
}

// answer returns the reply to a DNS query that can be answered from the client's networks. It
// returns nil if the query must be forwarded to an upstream resolver.
func answer(in scope, q *dns.Msg) *dns.Msg {
	reply := new(dns.Msg).SetReply(q)
	if len(q.Question) != 1 || q.Opcode != dns.OpcodeQuery {
		return reply.SetRcode(q, dns.RcodeNotImplemented)
	}
	reply.Authoritative, reply.RecursionAvailable = true, !in.isolated()
	about := q.Question[0]
	records, known := in.lookUp(strings.ToLower(about.Name))
	switch {
	case known && records == nil:
		reply.Rcode = dns.RcodeNameError
	case !known && in.isolated():
		reply.Rcode = dns.RcodeRefused // forwarded queries could be used to tunnel out
	case !known && (about.Qtype == dns.TypeAXFR || about.Qtype == dns.TypeIXFR):
		reply.Rcode = dns.RcodeRefused // the resolver may allow this host to transfer zones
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
