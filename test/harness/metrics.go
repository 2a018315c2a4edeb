package harness

import (
	"context"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// Metrics scrapes a server's metrics.
func (c *Cluster) Metrics(s *devcluster.Server) string {
	c.T.Helper()
	return string(c.get(s, "/metrics"))
}

// NumberAfter returns the number that follows the first match of a regular expression, such as the value of a metric
// in a scrape. It returns 0 if there is none.
func NumberAfter(text, pattern string) (n float64) {
	if found := regexp.MustCompile(pattern + `(\S+)`).FindStringSubmatch(text); found != nil {
		n, _ = strconv.ParseFloat(found[1], 64)
	}
	return n
}

// Profile returns a pprof profile of a server's daemon, such as "heap". The daemon collects garbage before it
// profiles its heap.
func (c *Cluster) Profile(s *devcluster.Server, name string) []byte {
	c.T.Helper()
	return c.get(s, "/debug/pprof/"+name+"?gc=1")
}

func (c *Cluster) get(s *devcluster.Server, path string) []byte {
	c.T.Helper()
	res, err := requestAdminSocket(c.T.Context(), s, http.MethodGet, path)
	if err != nil {
		c.T.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		c.T.Fatal(err)
	}
	return body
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
