package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	agentnetwork "github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/certs"
	"github.com/argon-cluster/argon/internal/cluster/discovery"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume/disks"
)

// This file acquires a server's startup prerequisites and waits for those that are temporarily
// unavailable.

// prerequisites holds what a server needs before it can serve, including the lock on its directory.
type prerequisites struct {
	paths     paths
	lock      *os.File
	resources host.Resources
	disks     *disks.Disks
	ballast   *host.Ballast
	member    *cluster.Member
	// explicitAddress is the address that the server was started with, or empty if none was given.
	explicitAddress string
}

// minFreeBytes is the free space that etcd needs in the server's directory in order to start.
const minFreeBytes = 8 << 20

// acquirePrerequisites acquires all prerequisites, waiting where necessary. The caller must close
// the lock, even after an error.
func acquirePrerequisites(ctx context.Context, o *Options) (*prerequisites, error) {
	g := &prerequisites{paths: paths{dir: o.Dir, runDir: o.RunDir}, explicitAddress: o.Address}
	for _, step := range []func() error{
		g.paths.create,
		func() (err error) { g.lock, err = g.paths.lock(); return err },
		func() (err error) { g.resources, err = host.FindResources(g.paths.volumes()); return err },
		func() (err error) { g.disks, err = disks.OpenDisks(ctx, g.paths.volumes(), o.Log); return err },
		func() (err error) { g.ballast, err = host.OpenBallast(o.Dir, o.Log); return err },
		func() error { return checkFreeSpace(o.Dir, g.ballast) },
		func() (err error) { g.member, err = o.open(g); return err },
		func() error { return g.member.CheckClock() },
	} {
		if err := o.await(ctx, step); err != nil {
			return g, err
		}
	}
	return g, o.resolveEndpoints(ctx, g)
}

// checkFreeSpace fails if there is too little free space to start, even after deleting the ballast
// file that reserves space for the catalog.
func checkFreeSpace(dir string, b *host.Ballast) error {
	if err := b.Check(); err != nil {
		return err
	}
	free, _, err := host.DiskSpace(dir)
	if err == nil && free < minFreeBytes {
		err = fmt.Errorf("file system of %s has %d MiB free but a server needs %d MiB; free up space: %w",
			dir, free>>20, minFreeBytes>>20, unix.ENOSPC)
	}
	return err
}

// open loads this server's identity.
func (o *Options) open(g *prerequisites) (*cluster.Member, error) {
	capacity, _, err := g.resources.Measure()
	if err != nil {
		return nil, err
	}
	return cluster.Open(cluster.Options{
		Dir: o.Dir, Address: o.Address,
		Ports:    identity.Ports{API: o.APIPort, Data: o.DataPort, Peer: o.PeerPort, Etcd: o.EtcdPort},
		Capacity: capacity, Version: o.Version, DiskFull: g.ballast.Full, Log: o.Log,
		Networks:      func(address string) bool { return agentnetwork.Possible(address) == nil },
		HostRoutes:    func() []string { return agentnetwork.HostRoutes(o.Log) },
		HostAddresses: func() []string { return agentnetwork.HostAddresses(o.Log) },
		Encryption:    func() *argonv1.Encryption { return agentnetwork.Encryption(g.paths.wireguardKey(), o.Log) },
	})
}

// resolveEndpoints fills in the address and ports that the options leave unset. A cluster member
// uses its original ports and its last address. For a server that is not a member yet, the address
// may remain unset.
func (o *Options) resolveEndpoints(ctx context.Context, g *prerequisites) (err error) {
	if !g.member.Configured() {
		o.APIPort = cmp.Or(o.APIPort, identity.DefaultAPIPort)
		o.DataPort = cmp.Or(o.DataPort, identity.DefaultDataPort)
		o.PeerPort = cmp.Or(o.PeerPort, identity.DefaultPeerPort)
		o.EtcdPort = cmp.Or(o.EtcdPort, identity.DefaultEtcdPort)
		g.member, err = o.open(g)
		return err
	}
	address, ports := g.member.Address()
	o.reportStatus(ctx, false, "waiting for address "+address)
	if o.Address == "" {
		if o.Address, err = discovery.AwaitAddress(ctx, address, o.Log); err != nil {
			return err
		}
		if g.member, err = o.open(g); err != nil {
			return err
		}
		address, ports = g.member.Address()
	} else if err := discovery.AwaitGivenAddress(ctx, o.Address, o.Log); err != nil {
		return err
	}
	o.Address, o.APIPort, o.DataPort, o.PeerPort, o.EtcdPort = address, ports.API, ports.Data, ports.Peer, ports.Etcd
	return nil
}

// awaitPause is the delay between attempts.
const awaitPause = time.Second

// await calls try until it succeeds, fails with a permanent error, or ctx is done.
func (o *Options) await(ctx context.Context, try func() error) error {
	lastReason := ""
	for {
		err := try()
		if err == nil || !isTransient(err) {
			return err
		}
		if lastReason != err.Error() {
			lastReason = err.Error()
			o.Log.Warn("waiting to start", "for", err)
			o.reportStatus(ctx, false, "waiting: "+lastReason)
		}
		if err := backoff.Sleep(ctx, awaitPause); err != nil {
			return err
		}
	}
}

// isTransient reports whether err may go away without reconfiguring the server: a previous daemon
// is still exiting, a disk is full or read-only, or the clock has not been set yet.
func isTransient(err error) bool {
	return slices.ContainsFunc([]error{errInUse, certs.ErrClock, unix.ENOSPC, unix.EDQUOT, unix.EROFS},
		func(one error) bool { return errors.Is(err, one) })
}

// reportStatus sends a status line to the service manager.
func (o *Options) reportStatus(ctx context.Context, serving bool, text string) {
	if err := o.Supervisor.Status(ctx, serving, text); err != nil && ctx.Err() == nil {
		o.Log.Warn("failed to send status to supervisor", "err", err)
	}
}

// reportCondition tells the service manager that startup is complete, and updates the status line
// as the server joins a cluster and reaches a quorum. Startup is reported as complete even without
// a quorum, because a host's boot must not depend on other hosts.
func (s *server) reportCondition(ctx context.Context) error {
	for _, step := range []struct {
		text  string
		until <-chan struct{}
	}{
		{"serving; not part of a cluster yet: run `argon init` or `argon join`", s.enrollment.Configured()},
		{"serving; " + waitingForQuorum, s.ready},
		{"serving as a cluster member", nil},
	} {
		if step.until != nil && chans.IsClosed(step.until) {
			continue
		}
		s.reportStatus(ctx, true, step.text)
		select {
		case <-step.until:
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}
