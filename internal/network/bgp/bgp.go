// Package bgp announces this server's addresses to routers by BGP.
//
// It manages only the BGP sessions. Package layout decides which server owns an address, and
// packages fabric and filter deliver the traffic.
package bgp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"github.com/osrg/gobgp/v4/api"
	"github.com/osrg/gobgp/v4/pkg/apiutil"
	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"github.com/osrg/gobgp/v4/pkg/server"
	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// timers holds the BGP timers, in seconds. If a server is silent for the hold time, the router
// withdraws that server's routes. The hold time is the minimum that RFC 4271, section 4.2, allows.
var timers = api.TimersConfig{HoldTime: 3, KeepaliveInterval: 1, ConnectRetry: 2}

// maxReceivedRoutes limits a router's routes in each address family. This server uses none of them, but GoBGP keeps about 900 bytes
// for each. A session that exceeds the limit closes, and is tried again every resumeInterval.
const maxReceivedRoutes, resumeInterval = 10_000, time.Minute

// Speaker maintains a session with each configured router. It is not safe for concurrent use.
type Speaker struct {
	id  netip.Addr
	log *slog.Logger
	// transport overrides how routers are reached. Nil selects the defaults.
	transport *api.Transport
	sessions  map[layout.Router]*session
}

// session is the BGP session with one router. Each session runs its own BGP server, because each
// router may know this host by a different AS number.
type session struct {
	*server.BgpServer
	announced Routes
	resuming  *rate.Sometimes
}

// Routes maps each announced address to its next hop, which is an address of this server.
type Routes map[netip.Addr]netip.Addr

// New returns a Speaker for the server with the given address. The Speaker has no BGP sessions yet.
func New(address string, log *slog.Logger) *Speaker {
	// The BGP router ID is the last four bytes of the server's IP address. Parsing fails only if
	// the address is a host name. That error can be ignored, because such a server has no networks
	// and so never starts a session.
	ip, _ := netip.ParseAddr(address)
	last := ip.As16()
	return &Speaker{id: netip.AddrFrom4([4]byte(last[12:])), log: log, sessions: map[layout.Router]*session{}}
}

// Update announces exactly the given routes to each router, and closes the sessions with all other
// routers. Call it periodically, because it also resumes sessions.
func (s *Speaker) Update(routes map[layout.Router]Routes) error {
	for r, old := range s.sessions {
		if _, stays := routes[r]; !stays {
			old.Stop()
			delete(s.sessions, r)
		}
	}
	var failed []error
	for r, list := range routes {
		one, err := s.sessions[r], error(nil)
		if one == nil {
			one, err = s.startSession(r)
		}
		if err == nil {
			s.sessions[r] = one
			err = one.announce(list)
			one.resuming.Do(func() { s.resume(one, r) })
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("announce BGP routes to router %s: %w", r.IP, err))
		}
	}
	return errors.Join(failed...)
}

// startSession starts a session, which keeps reconnecting until the router responds.
func (s *Speaker) startSession(r layout.Router) (*session, error) {
	log := slog.New(limitedHandler{s.log.With("router", r.IP).Handler(), rate.NewLimiter(1, logBurst)})
	b := server.NewBgpServer(server.LoggerOption(log, nil))
	go b.Serve() // Stop waits for Serve to return
	ctx := context.Background()
	err := b.StartBgp(ctx, &api.StartBgpRequest{Global: &api.Global{Asn: r.LocalAS, RouterId: s.id.String(), ListenPort: -1}})
	if err == nil {
		err = b.AddPeer(ctx, &api.AddPeerRequest{Peer: s.peer(r)})
	}
	if err != nil {
		b.Stop()
		return nil, err
	}
	return &session{BgpServer: b, announced: Routes{}, resuming: &rate.Sometimes{Interval: resumeInterval}}, nil
}

// resume enables a session again if GoBGP has disabled it for too many routes.
func (s *Speaker) resume(one *session, r layout.Router) {
	ctx, disabled := context.Background(), false
	err := one.ListPeer(ctx, &api.ListPeerRequest{}, func(p *api.Peer) {
		disabled = p.GetState().GetAdminState() == api.PeerState_ADMIN_STATE_PFX_CT
	})
	if err == nil && disabled {
		s.log.Warn("a BGP router advertised too many routes; configure it to advertise none", "router", r.IP, "limit", maxReceivedRoutes)
		err = one.EnablePeer(ctx, &api.EnablePeerRequest{Address: r.IP.String()})
	}
	if err != nil {
		s.log.Warn("failed to resume a BGP session", "router", r.IP, "err", err)
	}
}

// peer converts a router to a GoBGP peer.
func (s *Speaker) peer(r layout.Router) *api.Peer {
	p := &api.Peer{
		Conf:   &api.PeerConf{NeighborAddress: r.IP.String(), PeerAsn: r.AS, AuthPassword: r.Password},
		Timers: &api.Timers{Config: &timers}, Transport: s.transport,
	}
	for _, kind := range []api.Family_Afi{api.Family_AFI_IP, api.Family_AFI_IP6} {
		family := &api.Family{Afi: kind, Safi: api.Family_SAFI_UNICAST}
		p.AfiSafis = append(p.AfiSafis, &api.AfiSafi{
			Config:       &api.AfiSafiConfig{Family: family, Enabled: true},
			PrefixLimits: &api.PrefixLimit{Family: family, MaxPrefixes: maxReceivedRoutes},
		})
	}
	if r.Hops > 0 {
		p.EbgpMultihop = &api.EbgpMultihop{Enabled: true, MultihopTtl: uint32(r.Hops)}
	}
	return p
}

// announce sends the differences between routes and the routes already announced.
func (s *session) announce(routes Routes) error {
	for ip, nextHop := range s.announced {
		if _, stays := routes[ip]; stays {
			continue
		}
		if err := s.DeletePath(apiutil.DeletePathRequest{Paths: []*apiutil.Path{route(ip, nextHop)}}); err != nil {
			return err
		}
		delete(s.announced, ip)
	}
	for ip, nextHop := range routes {
		if told, is := s.announced[ip]; is && told == nextHop {
			continue
		}
		if _, err := s.AddPath(apiutil.AddPathRequest{Paths: []*apiutil.Path{route(ip, nextHop)}}); err != nil {
			return err
		}
		s.announced[ip] = nextHop
	}
	return nil
}

// route returns a host route to ip through nextHop.
func route(ip, nextHop netip.Addr) *apiutil.Path {
	to, _ := bgp.NewIPAddrPrefix(netip.PrefixFrom(ip, ip.BitLen())) // fails only for an invalid prefix
	here, _ := bgp.NewPathAttributeNextHop(nextHop)
	family := bgp.RF_IPv4_UC
	if ip.Is6() {
		family = bgp.RF_IPv6_UC
	}
	return &apiutil.Path{Family: family, Nlri: to, Attrs: []bgp.PathAttributeInterface{bgp.NewPathAttributeOrigin(0), here}}
}
