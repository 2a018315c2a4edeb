package daemon

import (
	"context"
	"errors"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/agent/app"
	"github.com/argon-cluster/argon/internal/agent/cephnode"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/redundancy"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/controller/backupjob"
	"github.com/argon-cluster/argon/internal/controller/cephstore"
	"github.com/argon-cluster/argon/internal/controller/certificates"
	"github.com/argon-cluster/argon/internal/controller/keyrotation"
	"github.com/argon-cluster/argon/internal/controller/notify"
	"github.com/argon-cluster/argon/internal/controller/subvolumes"
	"github.com/argon-cluster/argon/internal/controller/taskloop"
	"github.com/argon-cluster/argon/internal/controller/volumerecovery"
	"github.com/argon-cluster/argon/internal/controller/webconsole"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/diskkeys"
	"github.com/argon-cluster/argon/internal/share"
)

// runMember runs the components of a cluster member, and stops them in dependency order. The agent
// stops first, because it needs the other components in order to detach volumes from local and
// remote replicas. It calls stopServing when the agent begins to stop.
func (s *server) runMember(ctx context.Context, data net.Listener, stopServing func()) error {
	background := context.WithoutCancel(ctx)
	defer s.monitorPaths(background)()
	if err := s.startMember(ctx, data); err != nil {
		return err
	}
	defer s.stopMember()
	m, err := s.build(ctx)
	if err != nil {
		return err
	}
	defer m.close(s.Log)
	if err := s.Supervisor.Ready(ctx); err != nil {
		return err
	}

	baseCtx, cancelBase := context.WithCancel(background)
	defer cancelBase()
	base, baseCtx := errgroup.WithContext(baseCtx)
	base.Go(func() error { return m.view.Run(baseCtx) })
	base.Go(func() error { return m.events.Run(baseCtx) })
	base.Go(func() error { return m.gate.Run(baseCtx, m.view) })
	renewCtx, stopRenewing := context.WithCancel(baseCtx)
	defer stopRenewing()
	renewalsEnded := make(chan struct{})
	base.Go(func() error {
		defer close(renewalsEnded)
		return s.member.Lease.Keep(renewCtx, m.view, s.limitLease(baseCtx, m), m.onLeaseRenewed(baseCtx, s))
	})
	base.Go(func() error { return m.fence.Run(baseCtx) })
	base.Go(func() error { return m.networks.RunFloatingIPs(baseCtx) })
	listen := func(address string) (net.Listener, error) { return listenTCP(baseCtx, "data", address, s.DataPort) }
	base.Go(func() error { return m.data.Serve(baseCtx, data, m.dataAddress, listen) })
	base.Go(func() error { return s.disks.Run(baseCtx) })

	loopsCtx, cancelLoops := context.WithCancel(baseCtx)
	defer cancelLoops()
	context.AfterFunc(loopsCtx, stopServing)
	leaving := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(leaving)
		defer cancelLoops()
		// Shut down the guests only on a deliberate stop. They keep running if the daemon is
		// restarting or has failed.
		if errors.Is(context.Cause(ctx), context.Canceled) {
			m.agent.Leave(loopsCtx, s.StopTimeout)
		}
	})
	err = s.runLoops(loopsCtx, m)
	cancelLoops()
	if !stop() {
		<-leaving
	}
	if errors.Is(context.Cause(ctx), ErrRestart) {
		stopRenewing()
		<-renewalsEnded
		s.holdLease(baseCtx, m)
	}
	cancelBase()
	return errors.Join(err, ignoreCancel(base.Wait()))
}

// restartTime is how long the lease is extended for a daemon restart. The next daemon must take
// over the lease within this time.
const restartTime = 15 * time.Second

// holdLease extends the lease so that guests keep running across a restart. If that fails, the
// current lease may still be long enough.
func (s *server) holdLease(ctx context.Context, m *components) {
	if err := s.member.Lease.Hold(ctx, restartTime, m.onLeaseRenewed(ctx, s)); err != nil {
		s.Log.Warn("failed to extend lease for restart", "err", err)
	}
}

// limitLease returns a callback that undoes the lease extension made for a daemon restart. The
// callback moves two deadlines back to the end of a normal-length lease. One is the deadline at
// which the supervisor freezes the guests. The other is the deadline at which the kernel stops
// answering for the guests' IP addresses.
func (s *server) limitLease(ctx context.Context, m *components) func(time.Duration) error {
	return func(until time.Duration) error {
		m.gate.Limit(until)
		m.fence.LimitLease(until)
		return errors.Join(s.Supervisor.LimitDeadline(ctx, until), m.networks.LimitLease(until))
	}
}

// runLoops waits for the catalog and then runs the agent and the other reconciliation loops. At
// shutdown they stop before the base components that runMember starts.
func (s *server) runLoops(ctx context.Context, m *components) error {
	if err := s.waitForCatalog(ctx, m.view); err != nil {
		return ignoreCancel(err)
	}
	s.mu.Lock()
	s.parts, s.peers = s.resourceEnv(m), m.peers
	s.mu.Unlock()
	close(s.ready)
	keys := diskkeys.Client{Env: s.Env()}
	g, ctx := errgroup.WithContext(ctx)
	link := redundancy.NewLinks(m.serverID, m.view.State, s.member.Paths)
	for _, loop := range []func(context.Context) error{
		func(ctx context.Context) error {
			m.disks.AwaitKeys(ctx, keys, m.view.State().Servers.Get(m.serverID))
			return m.agent.Run(ctx)
		},
		func(ctx context.Context) error { return m.disks.RunKeys(ctx, keys) },
		m.ports.Run,
		m.networks.Run,
		m.networks.RunNICs,
		m.networks.RunNextHops,
		m.networks.RunHostFirewall,
		func(ctx context.Context) error { return s.runFrontend(ctx, m) },
		func(ctx context.Context) error { return m.networks.RunReleases(ctx, m.store) },
		func(ctx context.Context) error { return s.keepLastKnown(ctx, m) },
		func(ctx context.Context) error { return m.volumes.ReleaseSockets(ctx, m.view) },
		m.observer.Run,
		m.history.Run,
		m.agent.Arrive,
		m.secrets.Run,
		func(ctx context.Context) error { return s.runCephNode(ctx, m) },
		func(ctx context.Context) error { return s.member.Membership.Run(ctx, m.view) },
		func(ctx context.Context) error { return s.member.Maintenance.Run(ctx, m.view) },
		func(ctx context.Context) error { return s.member.Backups.Run(ctx, m.view) },
		func(ctx context.Context) error { return s.member.Renewer.Run(ctx, m.view) },
		s.member.WatchSuccession,
		backupjob.Runner{Env: s.Env(), Freezer: s.freezer, CephAccess: m.cephAccess}.Run,
		func(ctx context.Context) error {
			return app.ReleaseMountPoints(ctx, m.view, m.serverID, m.mounts, s.Log)
		},
		link.Run,
		s.newReporter(m, link).Run,
		func(ctx context.Context) error {
			return s.candidate().Run(ctx, m.view, func(ctx context.Context) error { return s.lead(ctx, m) })
		},
	} {
		g.Go(func() error { return ignoreCancel(loop(ctx)) })
	}
	return g.Wait()
}

// runCephNode manages this server's Ceph daemons.
func (s *server) runCephNode(ctx context.Context, m *components) error {
	node := cephnode.Reconciler{
		ServerID: m.serverID, Dir: s.paths.ceph(), RunDir: s.paths.cephSockets(),
		Catalog: m.store, View: m.view, Clients: m.ceph, Supervisor: s.services, BlockPorts: s.blockCeph, Log: s.Log,
		Keys: diskkeys.Client{Env: s.Env()},
	}
	return node.Run(ctx)
}

// lead runs the leader-only loops.
func (s *server) lead(ctx context.Context, m *components) error {
	links := &redundancy.Watcher{ServerID: s.member.ID(), State: m.view.State, Probe: s.member.Paths.Probe, Emit: m.events.Put}
	defer s.metrics.RegisterLeader(m.view.State, func() int { return len(clusters.Warnings(ctx, s.Env())) }, links.Unreachable)()
	guard := quarantine.New(quarantine.Options{
		Store: m.store, State: m.view.State, Emit: m.events.Put, Inject: s.injectFault, Log: s.Log,
	})
	loops := s.leaderLoops(m, guard)
	loops["link check"] = links.Run
	err := guard.Run(ctx, loops)
	if errors.Is(err, quarantine.ErrStalled) {
		s.restart()
	}
	return err
}

// leaderLoops returns the leader's loops, by the names under which their faults are reported.
func (s *server) leaderLoops(m *components, guard *quarantine.Guard) map[string]func(context.Context) error {
	withView := func(loop func(context.Context, *catalog.View) error) func(context.Context) error {
		return func(ctx context.Context) error { return loop(ctx, m.view) }
	}
	reports := &cephstore.LossReports{}
	return map[string]func(context.Context) error{
		controller.Name: func(ctx context.Context) error {
			return controller.Run(ctx, controller.Options{
				ServerID: m.serverID, Store: m.store, Observer: m.observer, Guard: guard,
				Planned: s.metrics.Planned, Log: s.Log,
			})
		},
		"Ceph store": cephstore.Leader{
			Catalog: m.store, View: m.view, Client: m.ceph.Client, Lost: m.observer.Lost, Reports: reports,
			Emit: m.events.Put, Now: time.Now, Log: s.Log,
		}.Run,
		"CephFS": subvolumes.Leader{
			Store: m.store, View: m.view, Client: m.ceph.Client, Lost: m.observer.Lost,
			FailingOver: reports.Pending, Log: s.Log,
		}.Run,
		"cluster shutdown": controller.ShutdownLeader{
			ServerID: m.serverID, Store: m.store, View: m.view, Now: time.Now, Log: s.Log,
		}.Run,
		"schema": func(ctx context.Context) error { return controller.MigrateCatalog(ctx, m.store, m.view, s.Log) },
		"relay":  func(ctx context.Context) error { return s.member.Membership.LeadRelays(ctx, m.view, s.relays) },

		"membership":      withView(s.member.Membership.Lead),
		"CA rotation":     withView(s.member.Issuer.RunCARotation),
		"discovery":       withView(s.member.Discovery.IntroduceToLostServers),
		"console IP":      webconsole.IPLeader{Store: m.store, View: m.view, Now: time.Now, Log: s.Log}.Run,
		"certificate":     certificates.Leader{Vault: m.vault(), Log: s.Log}.Run,
		"key rotation":    (&keyrotation.Rotator{Store: m.store, View: m.view, Keys: m.secrets.Keys(), Log: s.Log}).Run,
		"task":            taskloop.Leader{Store: m.store, View: m.view, Guard: guard, Now: time.Now, Log: s.Log}.Run,
		"volume recovery": volumerecovery.Leader{Env: s.Env()}.Run,
		"backup":          backupjob.Leader{Env: s.Env(), Guard: guard}.Run,
		"notification":    notify.Leader{Env: s.Env(), Warnings: clusters.Warnings}.Run,
	}
}

// stopMember closes the catalog and stops etcd.
func (s *server) stopMember() {
	if err := s.member.Stop(); err != nil {
		s.Log.Warn("failed to close catalog", "err", err)
	}
}

func ignoreCancel(err error) error {
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

func (s *server) waitForCatalog(ctx context.Context, view *catalog.View) error {
	for {
		changed := view.Changed()
		if view.State() != nil {
			return nil
		}
		select {
		case <-changed:
		case <-s.member.Removed():
			return identity.ErrRemoved
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (m *components) cephAccess(ctx context.Context, st *catalog.State, mount share.Mount, hostname string) (*share.CephAccess, error) {
	return app.PrepareCephMount(ctx, st, m.ceph, mount, hostname)
}
