package fetch

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/host/httplimit"
)

const (
	dialTimeout   = 30 * time.Second
	headerTimeout = 30 * time.Second
)

// Transport is an http.RoundTripper that enforces a Policy on every request. That includes
// redirects, requests to a container registry's token server, and downloads of image layers that
// are hosted outside the registry. It is safe for concurrent use.
type Transport struct {
	policy          func() Policy
	proxy           func(*http.Request) (*url.URL, error)
	direct, proxied *http.Transport
}

// NewTransport returns a Transport that calls policy on every request to get the current policy.
// The Transport uses the proxy set in the environment (HTTPS_PROXY, HTTP_PROXY, NO_PROXY).
func NewTransport(policy func() Policy) *Transport {
	return newTransport(policy, http.ProxyFromEnvironment)
}

func newTransport(policy func() Policy, proxy func(*http.Request) (*url.URL, error)) *Transport {
	t := &Transport{policy: policy, proxy: proxy}
	t.direct = &http.Transport{
		MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes,
		DialContext:            t.dial,
		ForceAttemptHTTP2:      true,
		TLSHandshakeTimeout:    dialTimeout,
		ResponseHeaderTimeout:  headerTimeout,
		DisableKeepAlives:      true, // a reused connection would outlive a change of the allow list
	}
	// The operator chose the proxy, so its own address is not checked.
	t.proxied = t.direct.Clone()
	t.proxied.Proxy, t.proxied.DialContext = proxy, (&net.Dialer{Timeout: dialTimeout}).DialContext
	return t
}

// WithCA returns a Transport that trusts the given PEM certificates in addition to the system roots.
func (t *Transport) WithCA(pem string) (*Transport, error) {
	roots, err := x509.SystemCertPool()
	if err != nil {
		return nil, fmt.Errorf("load the system's CA certificates: %w", err)
	}
	if !roots.AppendCertsFromPEM([]byte(pem)) {
		return nil, errors.New("invalid CA certificate (want PEM)")
	}
	trusting := newTransport(t.policy, t.proxy)
	trusting.direct.TLSClientConfig, trusting.proxied.TLSClientConfig = &tls.Config{RootCAs: roots}, &tls.Config{RootCAs: roots}
	return trusting, nil
}

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	proxy, err := t.proxy(req)
	if err == nil && proxy == nil {
		return t.direct.RoundTrip(req)
	}
	if err != nil {
		err = errors.New("invalid proxy URL in the environment") // the original error would reveal the proxy's password
	} else {
		err = t.checkProxied(req.Context(), req.URL)
	}
	if err != nil {
		if req.Body != nil {
			_ = req.Body.Close()
		}
		return nil, err
	}
	return t.proxied.RoundTrip(req)
}

// dial checks each address after name resolution, immediately before connect(2), so DNS
// rebinding cannot replace an address that was checked.
func (t *Transport) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	policy, err := t.currentPolicy()
	if err != nil {
		return nil, err
	}
	dialer := net.Dialer{Timeout: dialTimeout, Control: func(_, resolved string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(resolved)
		if err != nil {
			return err
		}
		return policy.check(host, to.Addr(), to.Port())
	}}
	return dialer.DialContext(ctx, network, address)
}

// checkProxied checks the destination of a request that goes through a proxy. The proxy resolves
// the host name itself and may pick any of the resulting addresses, so every address must be
// allowed. A name that this server cannot resolve must be on the allow list.
func (t *Transport) checkProxied(ctx context.Context, u *url.URL) error {
	defaultPort := "443"
	if u.Scheme == "http" {
		defaultPort = "80"
	}
	port, err := strconv.ParseUint(cmp.Or(u.Port(), defaultPort), 10, 16)
	if err != nil {
		return fmt.Errorf("invalid port %q", u.Port())
	}
	policy, err := t.currentPolicy()
	if err != nil {
		return err
	}
	if policy.check(u.Hostname(), netip.Addr{}, uint16(port)) == nil {
		return nil
	}
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", u.Hostname())
	if err != nil {
		return fmt.Errorf("%w; %w", err, policy.check(u.Hostname(), netip.Addr{}, uint16(port)))
	}
	for _, a := range addrs {
		if err := policy.check(u.Hostname(), a, uint16(port)); err != nil {
			return err
		}
	}
	return nil
}

// currentPolicy returns the policy with this host's own IP addresses added to Policy.Servers, the
// list of blocked cluster addresses.
func (t *Transport) currentPolicy() (Policy, error) {
	p := t.policy()
	local, err := net.InterfaceAddrs()
	if err != nil {
		return p, fmt.Errorf("list local addresses: %w", err)
	}
	p.Servers = slices.Clone(p.Servers)
	for _, a := range local {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			p.Servers = append(p.Servers, prefix.Addr())
		}
	}
	for i, a := range p.Servers {
		p.Servers[i] = canonical(a)
	}
	return p, nil
}
