package proxy

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/netip"
	"net/url"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	"github.com/argon-cluster/argon/internal/network"
)

// table is a Config prepared for serving. It is immutable, and shares its connections and counters with the next table.
type table struct {
	Config

	identity *tls.Certificate
	cas      []*x509.Certificate
	local    map[network.Target]string
	sites    map[string]*site
	routes   map[string]*route // by ID
	backends map[Backend]*backend
	dials    map[workload]dialSlots
}

// workload identifies a workload on one server.
type workload struct{ serverID, machineID string }

type site struct {
	Site

	certificate, challenge *tls.Certificate
	// routes has the longest prefix first.
	routes []*route
}

type route struct {
	Route
	*routeState

	healthy []*backend
}

// routeState is the part of a route that outlives a table.
type routeState struct {
	// turn is the round-robin position.
	turn atomic.Uint32
	// failingSince is when a request first found no backend. A response or a newly healthy backend resets it to nil.
	failingSince atomic.Pointer[time.Time]
	stats        statsRecorder
}

// newTable prepares a Config. It reuses the unchanged parts of the old table, and creates new backends with dial.
func newTable(c Config, old *table, dial dialer) (t *table, err error) {
	t = &table{
		Config: c, local: map[network.Target]string{}, sites: map[string]*site{}, routes: map[string]*route{},
		backends: map[Backend]*backend{}, dials: map[workload]dialSlots{},
	}
	if t.identity, err = c.Identity.Parse(); err != nil {
		return nil, fmt.Errorf("load the proxy's certificate: %w", err)
	}
	if t.cas, err = x509.ParseCertificates(slices.Concat(c.CAs...)); err != nil {
		return nil, fmt.Errorf("load the cluster CA: %w", err)
	}
	for _, p := range c.Local {
		t.local[p.Target] = p.Address
	}
	for _, config := range c.Sites {
		s, err := newSite(config, old.sites[config.Host], c.Thumbprint)
		if err != nil {
			return nil, fmt.Errorf("load the certificate of %s: %w", config.Host, err)
		}
		for _, r := range config.Routes {
			s.routes = append(s.routes, t.addRoute(r, old, dial))
		}
		slices.SortFunc(s.routes, func(a, b *route) int { return cmp.Compare(len(b.PathPrefix), len(a.PathPrefix)) })
		t.sites[s.Host] = s
	}
	return t, nil
}

func newSite(c Site, old *site, thumbprint string) (s *site, err error) {
	s = &site{Site: c}
	if old != nil && reflect.DeepEqual(old.Certificate, c.Certificate) {
		s.certificate = old.certificate
	} else if c.Certificate != nil {
		if s.certificate, err = c.Certificate.Parse(); err != nil {
			return nil, err
		}
	}
	if c.ChallengeToken != "" {
		s.challenge, err = acmez.TLSALPN01ChallengeCert(acme.Challenge{
			Identifier: acme.Identifier{Type: "dns", Value: c.Host}, KeyAuthorization: keyAuthorization(c.ChallengeToken, thumbprint),
		})
	}
	return s, err
}

func (t *table) addRoute(c Route, old *table, dial dialer) *route {
	r := &route{Route: c, routeState: &routeState{}}
	if was := old.routes[c.ID]; was != nil {
		r.routeState = was.routeState
		if slices.ContainsFunc(c.Backends, func(b Backend) bool { return b.Healthy && !slices.Contains(was.Backends, b) }) {
			r.failingSince.Store(nil)
		}
	}
	for _, config := range c.Backends {
		key := config
		key.Healthy = false
		w := workload{config.ServerID, config.Target.MachineID}
		t.dials[w] = cmp.Or(t.dials[w], old.dials[w], make(dialSlots, maxDials))
		b := cmp.Or(t.backends[key], old.backends[key])
		if b == nil {
			b = newBackend(key, dial, t.dials[w])
		}
		if t.backends[key] = b; config.Healthy {
			r.healthy = append(r.healthy, b)
		}
	}
	t.routes[c.ID] = r
	return r
}

// retire closes the backends that the next table lacks.
func (t *table) retire(next *table) {
	for key, b := range t.backends {
		if next.backends[key] == nil {
			b.remove()
		}
	}
}

// site returns the site for a host name in any spelling, or nil.
func (t *table) site(host string) *site {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	if s := t.sites[host]; s != nil {
		return s
	}
	_, parent, _ := strings.Cut(host, ".")
	return t.sites["*."+parent]
}

// clientAddress returns the address that counts for a connection from peer.
func (t *table) clientAddress(peer netip.Addr) netip.Addr {
	if peer = peer.Unmap().WithZone(""); containsAddress(t.WorkloadSubnets, peer) {
		return t.Address
	}
	return peer
}

func containsAddress(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// match returns the route for a decoded path, or nil. It reports a path as ambiguous if a backend that normalizes it
// could see a path of another route. Otherwise "/public/../admin" would evade the allowed sources of "/admin".
func (s *site) match(decoded string) (r *route, ambiguous bool) {
	literal := strings.ToLower(decoded)
	r = s.longestPrefix(literal)
	if len(s.routes) == 1 && s.routes[0].PathPrefix == "" {
		return r, false
	}
	// Backends differ in which of these steps they take.
	slashes := strings.ReplaceAll(literal, `\`, "/")
	for _, form := range []string{literal, slashes, withoutParameters(literal), withoutParameters(slashes), lenient(slashes)} {
		if isRelative(form) || s.longestPrefix(form) != r || s.longestPrefix(path.Clean("/"+form)) != r {
			return nil, true
		}
	}
	return r, false
}

var escape = regexp.MustCompile(`%[0-9a-f]{2}`)

// lenient returns a path as the most careless backend sees it. That backend decodes twice, stops at a NUL, compares in
// upper case, and trims the spaces and dots after a name, as Windows does.
func lenient(p string) string {
	p = escape.ReplaceAllStringFunc(p, func(code string) string {
		decoded, _ := url.PathUnescape(code) // The pattern admits only valid escapes.
		return decoded
	})
	p, _, _ = strings.Cut(withoutParameters(strings.ReplaceAll(p, `\`, "/")), "\x00")
	segments := strings.Split(strings.ToLower(strings.ToUpper(p)), "/")
	for i, segment := range segments {
		segment = strings.TrimRightFunc(segment, unicode.IsSpace)
		segments[i] = cmp.Or(strings.TrimRight(segment, " ."), segment)
	}
	return strings.Join(segments, "/")
}

// isRelative reports whether a path has dot segments, or starts like a host name. There are too many ways to resolve
// those, and browsers do not send the former.
func isRelative(p string) bool {
	return strings.HasPrefix(p, "//") || strings.Contains(p+"/", "/./") || strings.Contains(p+"/", "/../")
}

func (s *site) longestPrefix(p string) *route {
	for _, r := range s.routes {
		if rest, ok := strings.CutPrefix(p, r.PathPrefix); ok && (rest == "" || rest[0] == '/') {
			return r
		}
	}
	return nil
}

// withoutParameters removes the part of each segment that follows a semicolon (RFC 3986, section 3.3).
func withoutParameters(p string) string {
	segments := strings.Split(p, "/")
	for i, segment := range segments {
		segments[i], _, _ = strings.Cut(segment, ";")
	}
	return strings.Join(segments, "/")
}
