package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// serverName is a DNS name in the certificate of every server in a cluster. The client verifies
// this name, regardless of the address that it dialed.
const serverName = "server.argon.internal"

// failoverTimeout is how long to wait for one of several servers before trying the next.
const failoverTimeout = 2 * time.Second

// splitAddresses splits a comma-separated address list, and adds the default port where it is
// missing.
func splitAddresses(list string) []string {
	var all []string
	for _, address := range strings.Split(list, ",") {
		if address = strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(address), "https://"), "/"); address == "" {
			continue
		}
		if _, _, err := net.SplitHostPort(address); err != nil {
			address = net.JoinHostPort(strings.Trim(address, "[]"), DefaultPort)
		}
		all = append(all, address)
	}
	return all
}

// remote connects to the first of several servers that responds, and prefers that server for as
// long as it keeps responding. It is safe for concurrent use.
type remote struct {
	addresses []string
	config    *tls.Config

	mu sync.Mutex
	// last is the index of the server that responded last. It is meaningful only if connected is
	// true.
	last      int
	connected bool
}

func (r *remote) transport() *http.Transport {
	var protocols http.Protocols
	protocols.SetHTTP2(true)
	return &http.Transport{Protocols: &protocols, HTTP2: http2Config(), DialTLSContext: r.dial}
}

// lastAddress returns the address of the server that responded last, or "".
func (r *remote) lastAddress() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.connected {
		return ""
	}
	return r.addresses[r.last]
}

func (r *remote) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	r.mu.Lock()
	first := r.last
	r.mu.Unlock()
	bound := failoverTimeout
	if len(r.addresses) == 1 {
		bound = dialTimeout
	}
	var failures []error
	for n := range r.addresses {
		i := (first + n) % len(r.addresses)
		conn, err := r.dialOne(ctx, network, r.addresses[i], bound)
		if err == nil {
			r.mu.Lock()
			r.last, r.connected = i, true
			r.mu.Unlock()
			return conn, nil
		}
		if failures = append(failures, err); ctx.Err() != nil {
			break
		}
	}
	if len(failures) == 1 {
		return nil, failures[0]
	}
	return nil, &UnreachableError{At: strings.Join(r.addresses, ", "), Err: multiError(failures)}
}

// dialOne connects and completes the TLS handshake, because a frozen host accepts TCP connections
// but never responds.
func (r *remote) dialOne(ctx context.Context, network, address string, bound time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	raw, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, &UnreachableError{At: address, Err: err}
	}
	conn := tls.Client(raw, r.config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		if errors.Is(err, context.DeadlineExceeded) {
			return nil, &UnreachableError{At: address, Err: err}
		}
		return nil, fmt.Errorf("TLS handshake with server %s: %w", address, err)
	}
	return conn, nil
}

// multiError formats several errors on one line.
type multiError []error

func (m multiError) Error() string {
	var all []string
	for _, err := range m {
		if unreachable, ok := errors.AsType[*UnreachableError](err); ok {
			err = unreachable.Err
		}
		all = append(all, err.Error())
	}
	return strings.Join(all, "; ")
}

func (m multiError) Unwrap() []error { return m }
