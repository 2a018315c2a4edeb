package bgp

import (
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/osrg/gobgp/v4/api"
	"github.com/osrg/gobgp/v4/pkg/apiutil"
	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"github.com/osrg/gobgp/v4/pkg/server"
	"go.uber.org/goleak"
	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// The router's route to an address always points to the server that currently announces the
// address. The route is withdrawn when no server announces the address, or when the announcing
// server disconnects.
func TestRoutes(t *testing.T) {
	defer goleak.VerifyNone(t)
	r := newRouter(t, "127.0.0.1")
	defer r.Stop()
	a, b := r.speaker("127.0.0.2"), r.speaker("127.0.0.3")
	defer a.Update(nil)
	defer b.Update(nil)
	const site, mail = "192.0.2.50", "2001:db8::51"
	for _, step := range []struct {
		name       string
		a, b       map[layout.Router]Routes
		site, mail string
	}{
		{"both on a", r.routes(site, "192.0.2.2", mail, "2001:db8::2"), r.routes(), "192.0.2.2", "2001:db8::2"},
		{"one moves to b", r.routes(mail, "2001:db8::2"), r.routes(site, "192.0.2.3"), "192.0.2.3", "2001:db8::2"},
		{"one is withdrawn", r.routes(), r.routes(site, "192.0.2.3"), "192.0.2.3", ""},
		{"b changes its next hop", r.routes(), r.routes(site, "192.0.2.4"), "192.0.2.4", ""},
		{"one returns and b disconnects", r.routes(mail, "2001:db8::2"), nil, "", "2001:db8::2"},
	} {
		for s, routes := range map[*Speaker]map[layout.Router]Routes{a: step.a, b: step.b} {
			if err := s.Update(routes); err != nil {
				t.Fatal(err)
			}
		}
		r.wait(step.name, site, step.site)
		r.wait(step.name, mail, step.mail)
	}
	r.checkHoldTime()
}

// A session over IPv6 carries routes of both address families.
func TestRoutesOverIPv6(t *testing.T) {
	if l, err := net.Listen("tcp", "[::1]:0"); err != nil {
		t.Skipf("this host has no IPv6: %v", err)
	} else {
		_ = l.Close()
	}
	defer goleak.VerifyNone(t)
	r := newRouter(t, "::1")
	defer r.Stop()
	s := r.speaker("::1")
	defer s.Update(nil)
	if err := s.Update(r.routes("192.0.2.50", "192.0.2.2", "2001:db8::50", "2001:db8::2")); err != nil {
		t.Fatal(err)
	}
	r.wait("IPv4", "192.0.2.50", "192.0.2.2")
	r.wait("IPv6", "2001:db8::50", "2001:db8::2")
}

// The session with a router that advertises too many routes closes, and resumes when the router has stopped.
func TestReceivedRoutesAreLimited(t *testing.T) {
	defer goleak.VerifyNone(t)
	r := newRouter(t, "127.0.0.1")
	defer r.Stop()
	s := r.speaker("127.0.0.2")
	defer s.Update(nil)
	const site, nextHop = "192.0.2.50", "192.0.2.2"
	if err := s.Update(r.routes(site, nextHop)); err != nil {
		t.Fatal(err)
	}
	r.wait("at first", site, nextHop)
	var table []*apiutil.Path
	for ip := netip.MustParseAddr("198.18.0.1"); len(table) <= maxReceivedRoutes; ip = ip.Next() {
		table = append(table, route(ip, netip.MustParseAddr("192.0.2.1")))
	}
	if _, err := r.AddPath(apiutil.AddPathRequest{Paths: table}); err != nil {
		t.Fatal(err)
	}
	r.wait("with too many routes", site, "")
	if err := r.DeletePath(apiutil.DeletePathRequest{Paths: table}); err != nil {
		t.Fatal(err)
	}
	for _, one := range s.sessions {
		one.resuming.Every = 1
	}
	if err := s.Update(r.routes(site, nextHop)); err != nil {
		t.Fatal(err)
	}
	r.wait("after the router has stopped", site, nextHop)
}

func TestLogIsLimited(t *testing.T) {
	var output strings.Builder
	log := slog.New(limitedHandler{slog.NewTextHandler(&output, nil), rate.NewLimiter(0, 1)})
	log.Warn("first")
	log.With("a", 1).WithGroup("b").Warn("second")
	if strings.Count(output.String(), "\n") != 1 {
		t.Errorf("logged %q", output.String())
	}
}

// password is shared by the router and the servers.
const password = "secret"

// A Speaker without routers starts no goroutines.
func TestNoRouters(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	if err := New("192.0.2.11", slog.New(slog.DiscardHandler)).Update(nil); err != nil {
		t.Error(err)
	}
}

// router is a BGP server on the loopback interface.
type router struct {
	*server.BgpServer
	t  *testing.T
	at netip.AddrPort
}

func newRouter(t *testing.T, address string) *router {
	t.Helper()
	l, err := net.Listen("tcp", net.JoinHostPort(address, "0"))
	if err != nil {
		t.Fatal(err)
	}
	r := &router{server.NewBgpServer(), t, l.Addr().(*net.TCPAddr).AddrPort()}
	_ = l.Close()
	go r.Serve()
	err = r.StartBgp(t.Context(), &api.StartBgpRequest{Global: &api.Global{
		Asn: 64513, RouterId: "127.0.0.1", ListenPort: int32(r.at.Port()), ListenAddresses: []string{address},
	}})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// speaker returns a server's Speaker, and adds it to the router as a peer.
func (r *router) speaker(address string) *Speaker {
	r.t.Helper()
	s := New(address, slog.New(slog.NewTextHandler(r.t.Output(), nil)))
	there := s.peer(layout.Router{IP: netip.MustParseAddr(address), AS: 64512, Password: password})
	there.Transport = &api.Transport{PassiveMode: true}
	if err := r.AddPeer(r.t.Context(), &api.AddPeerRequest{Peer: there}); err != nil {
		r.t.Fatal(err)
	}
	s.transport = &api.Transport{LocalAddress: address, RemotePort: uint32(r.at.Port())}
	return s
}

// routes builds routes from pairs of address and next hop.
func (r *router) routes(pairs ...string) map[layout.Router]Routes {
	routes := Routes{}
	for pair := range slices.Chunk(pairs, 2) {
		routes[netip.MustParseAddr(pair[0])] = netip.MustParseAddr(pair[1])
	}
	return map[layout.Router]Routes{{IP: r.at.Addr(), AS: 64513, LocalAS: 64512, Password: password, Hops: 2}: routes}
}

// checkHoldTime checks the negotiated hold time.
func (r *router) checkHoldTime() {
	r.t.Helper()
	err := r.ListPeer(r.t.Context(), &api.ListPeerRequest{Address: "127.0.0.2"}, func(p *api.Peer) {
		if got := p.GetTimers().GetState().GetNegotiatedHoldTime(); got != 3 {
			r.t.Errorf("negotiated hold time = %d s, want 3 s", got)
		}
	})
	if err != nil {
		r.t.Error(err)
	}
}

// wait blocks until the router has the expected next hop for ip. If the expected next hop is empty,
// wait blocks until the router has no route to ip.
func (r *router) wait(step, ip, want string) {
	r.t.Helper()
	family, got := bgp.RF_IPv4_UC, "not queried"
	if strings.Contains(ip, ":") {
		family = bgp.RF_IPv6_UC
	}
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		got = ""
		address := netip.MustParseAddr(ip)
		err := r.ListPath(apiutil.ListPathRequest{TableType: api.TableType_TABLE_TYPE_GLOBAL, Family: family}, func(to bgp.NLRI, paths []*apiutil.Path) {
			for _, p := range paths {
				for _, is := range p.Attrs {
					if to.String() != netip.PrefixFrom(address, address.BitLen()).String() {
						continue
					}
					switch hop := is.(type) {
					case *bgp.PathAttributeNextHop:
						got += hop.Value.String()
					case *bgp.PathAttributeMpReachNLRI:
						got += hop.Nexthop.String()
					}
				}
			}
		})
		if err != nil {
			r.t.Fatal(err)
		}
		if got == want {
			return
		}
	}
	r.t.Fatalf("%s: next hop of %s = %q, want %q", step, ip, got, want)
}
