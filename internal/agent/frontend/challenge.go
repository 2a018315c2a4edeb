package frontend

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"time"

	"golang.org/x/net/netutil"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/controller/webconsole"
	"github.com/argon-cluster/argon/internal/resource/consolecert"
)

// These limits protect the challenge port, which is open to unauthenticated clients.
const (
	challengeTimeout        = 5 * time.Second
	maxChallengeConnections = 256
	maxChallengeHeaderBytes = 8 << 10
)

// Challenges answers ACME HTTP-01 challenges while ACME is enabled. All fields are required.
type Challenges struct {
	ServerID string
	Vault    consolecert.Vault
	Log      *slog.Logger
}

// Run runs until ctx is done.
func (c Challenges) Run(ctx context.Context) error {
	for failed := ""; ctx.Err() == nil; {
		address := webconsole.ChallengeAddress(c.Vault.View.State(), c.ServerID)
		if address == "" {
			c.awaitOtherAddress(ctx, address)
			continue
		}
		stop, err := serveAt(ctx, address, c.serve)
		if err != nil {
			if failed != address {
				c.Log.Warn("cannot listen for ACME challenges; retrying", "err", err)
			}
			failed = address
			wait(ctx, nil, time.After(retryInterval))
			continue
		}
		c.awaitOtherAddress(ctx, address)
		stop()
	}
	return nil
}

func (c Challenges) awaitOtherAddress(ctx context.Context, address string) {
	for ctx.Err() == nil {
		changed := c.Vault.View.ChangedAmong(catalog.KindCluster, catalog.KindServer)
		if webconsole.ChallengeAddress(c.Vault.View.State(), c.ServerID) != address {
			return
		}
		wait(ctx, changed, nil)
	}
}

func (c Challenges) serve(ln net.Listener) {
	server := &http.Server{
		Handler: webconsole.ChallengeHandler(c.Vault), ReadTimeout: challengeTimeout, WriteTimeout: challengeTimeout,
		MaxHeaderBytes: maxChallengeHeaderBytes,
		ErrorLog:       slog.NewLogLogger(c.Log.Handler(), slog.LevelDebug),
	}
	server.SetKeepAlivesEnabled(false)
	_ = server.Serve(netutil.LimitListener(ln, maxChallengeConnections)) // It returns when ln is closed.
}
