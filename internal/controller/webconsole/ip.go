// Package webconsole holds the leader's loop that assigns the console IP (docs/decisions/0096). Its rules are in
// schedule/consoleip, and the console's certificate is in controller/certificates.
package webconsole

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

const (
	// failureTimeout is how long a newly assigned server may fail before the next one is tried.
	failureTimeout = 10 * time.Second
	writeTimeout   = 2 * time.Second
)

// IPLeader keeps the console IP assigned. All fields are required.
type IPLeader struct {
	Store *catalog.Store
	View  *catalog.View
	Now   func() time.Time
	Log   *slog.Logger
}

// Run runs on the cluster's leader until ctx is done.
func (l IPLeader) Run(ctx context.Context) error {
	assigned := l.Now()
	for {
		changed := l.View.ChangedAmong(catalog.KindCluster, catalog.KindServer, catalog.KindLease)
		st := l.View.State()
		id, problem := consoleip.Plan(st, l.Now().Sub(assigned) > failureTimeout)
		outdated := id != st.Cluster.GetConsole().GetServerId() || problem != st.Cluster.GetConsole().GetIpProblem()
		if outdated {
			assigned = l.Now()
			if err := RecordIP(ctx, l.Store, l.View, st.Cluster, id, problem); err != nil && ctx.Err() == nil {
				l.Log.Warn("failed to assign console IP; retrying", "err", err)
			}
		}
		var retry <-chan time.Time
		if outdated || problem != "" {
			retry = time.After(time.Second)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return nil
		}
	}
}

// RecordIP writes the console IP's server and problem to the catalog. It has no effect if the address
// or its server is no longer the one in seen.
func RecordIP(ctx context.Context, store *catalog.Store, view *catalog.View, seen *argonv1.Cluster, serverID, problem string) error {
	ctx, cancel := view.WithTimeout(ctx, writeTimeout)
	defer cancel()
	_, err := store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if consoleip.Of(c) == consoleip.Of(seen) && c.GetConsole().GetServerId() == seen.GetConsole().GetServerId() {
			c.Console = cmp.Or(c.Console, &argonv1.ConsoleStatus{})
			c.Console.ServerId, c.Console.IpProblem = serverID, problem
		}
	})
	return err
}
