package harness

import (
	"context"
	"io"
	"net"
	"net/http"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// Metrics scrapes a server's metrics.
func (c *Cluster) Metrics(s *devcluster.Server) string {
	c.T.Helper()
	res, err := requestAdminSocket(c.T.Context(), s, http.MethodGet, "/metrics")
	if err != nil {
		c.T.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		c.T.Fatal(err)
	}
	return string(text)
}

func requestAdminSocket(ctx context.Context, s *devcluster.Server, method, path string) (*http.Response, error) {
	socket := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", client.SocketPath(s.Dir))
	}}
	req, err := http.NewRequestWithContext(ctx, method, "http://argon"+path, nil)
	if err != nil {
		return nil, err
	}
	return socket.RoundTrip(req)
}
