// Package frontend makes this server reachable for browsers. It answers on the console IP, selects
// the console's TLS certificate, responds to ACME challenges (docs/decisions/0096), and runs the proxy that serves
// routes (docs/decisions/0124).
package frontend

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/controller/webconsole"
	"github.com/argon-cluster/argon/internal/network/vip"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

const (
	// renewInterval is the time between renewals of the console IP's lifetime, and between attempts
	// to acquire the address.
	renewInterval = 500 * time.Millisecond
	// announcements is the number of renewals at which a newly acquired address is announced. The
	// announcements outlast the previous server's address, which the kernel may remove a second late.
	announcements = 8
)

// Address serves the API on the console IP while the address is assigned to this server and the
// server holds its lease. All fields are required.
type Address struct {
	ServerID string
	Port     uint16
	Store    *catalog.Store
	View     *catalog.View
	// Lease returns how much longer this server may act on a catalog revision.
	Lease func(revision int64) time.Duration
	// Serve serves the API until the listener is closed.
	Serve func(net.Listener)
	Log   *slog.Logger
}

// Run runs until ctx is done, and then releases the address.
func (a Address) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := a.View.ChangedAmong(catalog.KindCluster)
		st := a.View.State()
		if st.Cluster.GetConsole().GetServerId() != a.ServerID {
			wait(ctx, changed, nil)
			continue
		}
		if ip := consoleip.Of(st.Cluster); a.remaining(st, ip) > 0 {
			if err := a.hold(ctx, ip); err != nil {
				a.report(ctx, st, fmt.Sprintf("server %s: %v", st.Servers.Get(a.ServerID).GetMeta().GetName(), err))
			}
		}
		wait(ctx, changed, time.After(renewInterval))
	}
	return nil
}

// remaining returns how much longer this server may answer on ip.
func (a Address) remaining(st *catalog.State, ip netip.Addr) time.Duration {
	if !ip.IsValid() || consoleip.Of(st.Cluster) != ip || st.Cluster.GetConsole().GetServerId() != a.ServerID ||
		!consoleip.IsVoter(st.Servers.Get(a.ServerID)) {
		return 0
	}
	return a.Lease(st.Revision)
}

// hold answers on ip for as long as this server may. It closes the connections before it removes
// the address, so that clients notice and reconnect.
func (a Address) hold(ctx context.Context, ip netip.Addr) (err error) {
	stop, err := serveAt(ctx, netip.AddrPortFrom(ip, a.Port).String(), a.Serve)
	if err != nil {
		return err
	}
	defer func() {
		stop()
		err = errors.Join(err, vip.Remove(ip))
	}()
	for pending := announcements; ctx.Err() == nil; {
		changed := a.View.ChangedAmong(catalog.KindCluster)
		st := a.View.State()
		left := a.remaining(st, ip)
		if left <= 0 {
			a.Log.Info("releasing console IP", "address", ip)
			break
		}
		if pending, err = a.renew(ip, left, pending); err != nil {
			return err
		}
		a.report(ctx, st, "")
		wait(ctx, changed, time.After(min(left, renewInterval)))
	}
	return nil
}

// renew sets the address's lifetime and sends a pending announcement. It returns the number of
// announcements that are still pending.
func (a Address) renew(ip netip.Addr, lifetime time.Duration, pending int) (int, error) {
	if ip.IsLoopback() {
		return 0, nil // Every loopback address is local already.
	}
	device, added, err := vip.Assign(ip, lifetime)
	if err != nil {
		return 0, err
	}
	if added {
		a.Log.Info("acquired console IP", "address", ip, "device", device)
		pending = announcements
	}
	if pending == 0 {
		return 0, nil
	}
	if err := vip.Announce(device, ip); err != nil {
		a.Log.Warn("failed to announce console IP", "address", ip, "err", err)
	}
	return pending - 1, nil
}

// report records why this server cannot answer on the console IP, or clears the problem.
func (a Address) report(ctx context.Context, st *catalog.State, problem string) {
	if st.Cluster.GetConsole().GetIpProblem() == problem {
		return
	}
	if err := webconsole.RecordIP(ctx, a.Store, a.View, st.Cluster, a.ServerID, problem); err != nil && ctx.Err() == nil {
		a.Log.Warn("failed to report console IP status", "problem", problem, "err", err)
	}
}

// wait blocks until a channel is ready or ctx is done. A nil timeout never expires.
func wait(ctx context.Context, changed <-chan struct{}, timeout <-chan time.Time) {
	select {
	case <-changed:
	case <-timeout:
	case <-ctx.Done():
	}
}
