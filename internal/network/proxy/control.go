package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"strconv"
	"time"

	"github.com/argon-cluster/argon/internal/host/httplimit"
)

// This file has both ends of the Unix socket through which the daemon controls its proxy.

const (
	socketName     = "control.sock"
	controlTimeout = 5 * time.Second
	// maxResponseBytes limits what the daemon reads, because the proxy may be compromised.
	maxResponseBytes = 16 << 20
)

// Status describes a running proxy.
type Status struct {
	// Digest identifies the Config in use.
	Digest string
	// Failures is as in Listeners. The proxy has no privileges with which to try again.
	Failures map[string]string
}

func (p *Proxy) controlHandler(failures map[string]string) http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, answer func(*http.Request) (any, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			result, err := answer(r)
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			_ = json.NewEncoder(w).Encode(result) // The daemon may have exited.
		})
	}
	handle("GET /status", func(*http.Request) (any, error) {
		p.configuring.Lock()
		defer p.configuring.Unlock()
		return Status{Digest: p.digest, Failures: failures}, nil
	})
	handle("PUT /config", func(r *http.Request) (any, error) {
		config, err := io.ReadAll(r.Body)
		if err != nil {
			return nil, err
		}
		return nil, p.configure(config)
	})
	handle("GET /stats", func(*http.Request) (any, error) {
		stats := map[string]Stats{}
		for id, r := range p.table.Load().routes {
			stats[id] = r.stats.read()
		}
		return stats, nil
	})
	handle("GET /log/{route}/{lines}", func(r *http.Request) (any, error) {
		lines, err := strconv.Atoi(r.PathValue("lines"))
		if err != nil || p.table.Load().routes[r.PathValue("route")] == nil {
			return nil, err
		}
		return p.accessLog.read(r.Context(), r.PathValue("route"), lines)
	})
	return mux
}

// Client controls the proxy whose Options.RunDir is Dir. Its methods fail if the proxy is not running.
type Client struct{ Dir string }

// Status returns the proxy's status.
func (c Client) Status(ctx context.Context) (s Status, err error) {
	err = c.call(ctx, http.MethodGet, "/status", nil, &s)
	return s, err
}

// Configure replaces the proxy's Config with one in JSON form.
func (c Client) Configure(ctx context.Context, config []byte) error {
	return c.call(ctx, http.MethodPut, "/config", config, new(any))
}

// Stats returns the counters of the routes, by ID.
func (c Client) Stats(ctx context.Context) (stats map[string]Stats, err error) {
	err = c.call(ctx, http.MethodGet, "/stats", nil, &stats)
	return stats, err
}

// ReadLog returns the last entries of a route's access log, oldest first.
func (c Client) ReadLog(ctx context.Context, routeID string, lines int) (entries []Entry, err error) {
	err = c.call(ctx, http.MethodGet, fmt.Sprintf("/log/%s/%d", url.PathEscape(routeID), lines), nil, &entries)
	return entries, err
}

func (c Client) call(ctx context.Context, method, path string, body []byte, result any) error {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://proxy"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	transport := &http.Transport{
		MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(c.Dir, socketName))
		},
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("reach the proxy: %w", err)
	}
	defer res.Body.Close()
	answer, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes))
	switch {
	case err != nil:
		return fmt.Errorf("read the proxy's response: %w", err)
	case res.StatusCode != http.StatusOK:
		return fmt.Errorf("the proxy failed: %.200q", bytes.TrimSpace(answer))
	}
	return json.Unmarshal(answer, result)
}
