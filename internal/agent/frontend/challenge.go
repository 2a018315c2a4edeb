package frontend

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"time"

	"golang.org/x/net/netutil"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/proxy"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

// These limits protect the challenge port, which is open to unauthenticated clients.
const (
	challengeTimeout        = 5 * time.Second
	maxChallengeConnections = 256
	maxChallengeHeaderBytes = 8 << 10
)

// Challenges answers the console's HTTP-01 challenges, unless the proxy has their port. All fields are required.
type Challenges struct {
	ServerID string
	View     *catalog.View
	Log      *slog.Logger
}

// Run runs until ctx is done.
func (c Challenges) Run(ctx context.Context) error {
	for failed := ""; ctx.Err() == nil; {
		address := c.address()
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

func (c Challenges) address() string {
	st := c.View.State()
	if st.Routes.Len() > 0 && consoleip.ChallengePort(st.Cluster.GetSettings()) == record.HTTPPort {
		return ""
	}
	return consoleip.ChallengeAddress(st, c.ServerID)
}

func (c Challenges) awaitOtherAddress(ctx context.Context, address string) {
	for ctx.Err() == nil {
		changed := c.View.ChangedAmong(catalog.KindCluster, catalog.KindServer, catalog.KindRoute)
		if c.address() != address {
			return
		}
		wait(ctx, changed, nil)
	}
}

func (c Challenges) serve(ln net.Listener) {
	answer := func(w http.ResponseWriter, r *http.Request) {
		proxy.ServeChallenge(w, r, c.View.State().Cluster.GetAcmeThumbprint())
	}
	server := &http.Server{
		Handler: http.HandlerFunc(answer), ReadTimeout: challengeTimeout, WriteTimeout: challengeTimeout,
		MaxHeaderBytes: maxChallengeHeaderBytes,
		ErrorLog:       slog.NewLogLogger(c.Log.Handler(), slog.LevelDebug),
	}
	server.SetKeepAlivesEnabled(false)
	_ = server.Serve(netutil.LimitListener(ln, maxChallengeConnections)) // It returns when ln is closed.
}
