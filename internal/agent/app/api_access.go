package app

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/splice"
)

// This file lets an app with Container.api_access reach the API, which the filters close to workloads. The daemon only
// carries the bytes of an HTTP tunnel (RFC 9110, section 9.3.6), so TLS and authentication work as for any other client.

const (
	apiSocket    = "api.sock"
	apiLocalPort = 17440
	// maxAPITunnels applies to each instance.
	maxAPITunnels    = 256
	apiTunnelTimeout = 10 * time.Second
)

func (s *Services) serveAPITunnels(ctx context.Context, ln net.Listener) error {
	var tunnels sync.WaitGroup
	defer tunnels.Wait()
	ln = netutil.LimitListener(ln, maxAPITunnels)
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	for {
		conn, err := backoff.Accept(ln.Accept)
		if err != nil {
			return err
		}
		tunnels.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			if api := s.openAPITunnel(ctx, conn); api != nil {
				splice.Join(ctx, conn, api)
			}
		})
	}
}

// openAPITunnel answers a CONNECT request. It returns nil if it has refused the request.
func (s *Services) openAPITunnel(ctx context.Context, conn net.Conn) net.Conn {
	const maxRequestBytes = 8 << 10
	ctx, cancel := context.WithTimeout(ctx, apiTunnelTimeout)
	defer cancel()
	_ = conn.SetDeadline(time.Now().Add(apiTunnelTimeout)) // It fails only on a closed connection.
	req, err := http.ReadRequest(bufio.NewReader(io.LimitReader(conn, maxRequestBytes)))
	if err != nil {
		return nil
	}
	address := apiAddress(s.o.View.State(), req.URL.Hostname(), req.URL.Port())
	if req.Method != http.MethodConnect || address == "" {
		_, _ = io.WriteString(conn, "HTTP/1.1 403 Only the API port of a server is allowed\r\nConnection: close\r\n\r\n")
		return nil
	}
	api, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		_, _ = io.WriteString(conn, "HTTP/1.1 502 The server is unreachable\r\nConnection: close\r\n\r\n")
		return nil
	}
	if _, err := io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n"); errors.Join(err, conn.SetDeadline(time.Time{})) != nil {
		_ = api.Close()
		return nil
	}
	return api
}

// apiAddress returns the address of the API of the server with a name or an address, or "" if that is not its port.
func apiAddress(st *catalog.State, host, port string) string {
	for s := range st.Servers.Values() {
		if (s.GetMeta().GetName() == host || record.SameAddress(s.GetAddress(), host)) && port == strconv.Itoa(int(s.GetApiPort())) {
			return net.JoinHostPort(s.GetAddress(), port)
		}
	}
	return ""
}
