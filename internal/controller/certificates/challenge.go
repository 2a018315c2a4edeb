package certificates

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/httplimit"
	"github.com/argon-cluster/argon/internal/network/proxy"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

// This file checks that the servers answer a challenge before the CA tries, because CAs limit failed validations.

const (
	// A server has selfCheckAttempts, selfCheckInterval apart, to start answering challenges.
	selfCheckAttempts = 20
	selfCheckInterval = 500 * time.Millisecond
	selfCheckTimeout  = 2 * time.Second
	// maxChecked limits the servers that are checked in a large cluster.
	maxChecked = 16
)

// httpSolver solves HTTP-01 challenges. It has nothing to do, because the servers answer for any token.
type httpSolver struct{}

func (httpSolver) Present(context.Context, acme.Challenge) error { return nil }
func (httpSolver) CleanUp(context.Context, acme.Challenge) error { return nil }

// alpnSolver solves TLS-ALPN-01 challenges through the proxies. The leader's loop removes the token afterwards.
type alpnSolver struct {
	httpSolver
	Leader
}

func (s alpnSolver) Present(ctx context.Context, c acme.Challenge) error {
	if err := s.changeRoutes(ctx, c.Identifier.Value, func(r *catalogv1.Route) { r.ChallengeToken = c.Token }); err != nil {
		return err
	}
	return s.await(ctx, proxyAddress(record.HTTPSPort), func(ctx context.Context, address string) error { return checkALPN(ctx, address, c) })
}

// addressFunc returns the host and port on which a server answers a challenge, or "" if it does not.
type addressFunc func(st *catalog.State, serverID string) string

func proxyAddress(port int) addressFunc {
	return func(st *catalog.State, serverID string) string {
		if s := st.Servers.Get(serverID); record.ServesRoutes(s) && s.GetProxy().GetProblem() == "" {
			return net.JoinHostPort(s.GetAddress(), strconv.Itoa(port))
		}
		return ""
	}
}

func (l Leader) awaitHTTP(ctx context.Context, r request) error {
	addressOf := proxyAddress(record.HTTPPort)
	if r.isConsole() {
		addressOf = consoleip.ChallengeAddress
	}
	return l.await(ctx, addressOf, func(ctx context.Context, address string) error {
		return checkHTTP(ctx, address, l.View.State().Cluster)
	})
}

// await waits until a check passes for the live servers that have an address.
func (l Leader) await(ctx context.Context, addressOf addressFunc, check func(context.Context, string) error) error {
	for attempt := 1; ; attempt++ {
		err := checkServers(ctx, l.View.State(), addressOf, check)
		if err == nil || attempt == selfCheckAttempts || backoff.Sleep(ctx, selfCheckInterval) != nil {
			return err
		}
	}
}

func checkServers(ctx context.Context, st *catalog.State, addressOf addressFunc, check func(context.Context, string) error) error {
	checked := 0
	for id, s := range st.Servers.All() {
		address := addressOf(st, id)
		if address == "" || !st.Leases.Has(id) || checked == maxChecked {
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, selfCheckTimeout)
		err := check(bounded, address)
		if cancel(); err != nil {
			return fmt.Errorf("server %s does not answer challenges on %s: %w", s.GetMeta().GetName(), address, err)
		}
		checked++
	}
	if checked == 0 {
		return errors.New("no server is available to answer challenges")
	}
	return nil
}

func checkHTTP(ctx context.Context, address string, c *argonv1.Cluster) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+proxy.ChallengePath+"self-check", nil)
	if err != nil {
		return err
	}
	res, err := (&http.Transport{DisableKeepAlives: true, MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes}).RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(io.LimitReader(res.Body, 1<<10))
	if err == nil && !bytes.HasSuffix(body, []byte(c.GetAcmeThumbprint())) {
		return fmt.Errorf("unexpected response with HTTP status %d", res.StatusCode)
	}
	return err
}

func checkALPN(ctx context.Context, address string, c acme.Challenge) error {
	dialer := tls.Dialer{Config: &tls.Config{
		ServerName: c.Identifier.Value, NextProtos: []string{acmez.ACMETLS1Protocol},
		InsecureSkipVerify: true, //nolint:gosec // The challenge's certificate is self-signed.
		VerifyConnection: func(state tls.ConnectionState) error {
			if digest := sha256.Sum256([]byte(c.KeyAuthorization)); !bytes.Contains(state.PeerCertificates[0].Raw, digest[:]) {
				return errors.New("the certificate is for another challenge")
			}
			return nil
		},
	}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err == nil {
		_ = conn.Close() // The server closes it too.
	}
	return err
}
