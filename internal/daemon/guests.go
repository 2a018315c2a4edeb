package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/argon-cluster/argon/internal/agent/app"
	"github.com/argon-cluster/argon/internal/agent/cephnode"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/cgroup/loopback"
	"github.com/argon-cluster/argon/internal/host/dirtypages"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/proc/confine"
	"github.com/argon-cluster/argon/internal/host/supervisor"
	"github.com/argon-cluster/argon/internal/host/udev"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu"
	"github.com/argon-cluster/argon/internal/hypervisor/xen"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/cephmount"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// RunSupervised is like Run for a server that runs its guests in QEMU and whose parent process is a
// supervisor. If qemuBinary is empty, the installed QEMU is used.
func RunSupervised(ctx context.Context, o Options, qemuBinary string) error {
	g, err := supervisor.Connect(ctx)
	if err != nil {
		return fmt.Errorf("connect to supervisor: %w", err)
	}
	defer g.Close()
	o.RunDir, o.Supervisor = o.runDir(), g
	p := paths{dir: o.Dir, runDir: o.RunDir}
	err = o.await(ctx, func() (err error) {
		if err := p.create(); err != nil {
			return err
		}
		o.users, err = findUsers(p, g)
		return err
	})
	if ctx.Err() != nil {
		return nil // Stopped while waiting to start.
	}
	if err != nil {
		return err
	}
	if os.Geteuid() == 0 {
		if err := udev.InstallRules(ctx, udev.RunDir); err != nil {
			o.Log.Warn("udev may act on the content of volumes", "err", err)
		}
	}
	if o.startID, err = host.ProcessID(os.Getppid()); err != nil {
		return fmt.Errorf("identify supervisor: %w", err)
	}
	about, err := g.About(ctx)
	if err != nil {
		return err
	}
	o.Containment, o.Confinement = about.Text, o.users.Describe()
	ports := o.clusterPorts(cephnode.PortsBlocked(p.cephSockets()), nil)
	o.NoOutboundReason = confine.BlockLoopback(about.Groups, ports)
	if o.NoOutboundReason == "" {
		o.blockCeph = func(block bool, hosts []netip.Addr) error {
			return loopback.Block(about.Groups, o.clusterPorts(block, hosts))
		}
	}
	o.Log.Info("guest containment: " + o.Containment + "; " + o.Confinement)
	if o.NoOutboundReason != "" {
		o.Log.Warn("outbound network access is disabled for guests because the host's loopback addresses cannot be blocked: " +
			o.NoOutboundReason)
	}
	instances, machines := proc.Split(g, app.ProcessPrefix)
	domains, machines := proc.Split(machines, xen.ProcessPrefix)
	xenOptions := xen.Options{
		Runner: domains, RunnerPID: os.Getppid(), Shim: []string{"/proc/self/exe", "xen-shim"},
		Dir: p.machine, SpoolDir: p.spool(), HelperDir: p.dir, Log: o.Log,
	}
	closeXen, err := o.openXen(ctx, xenOptions)
	if err != nil {
		return err
	}
	defer closeXen()
	driver := qemu.New(qemu.Options{
		Binary: qemuBinary, Runner: o.users.Runner(machines, machine.MachineOf), Dir: p.machine, Credential: o.users.Credential,
		Files: g, SpoolDir: p.spool(), TPM: []string{"/proc/self/exe", "tpm"}, NoOutbound: o.NoOutboundReason != "", Log: o.Log,
	})
	defer driver.Close()
	o.Hypervisor, o.fdStore, o.runner, o.guests = driver, g, instances, g
	if os.Geteuid() == 0 && g.Supports("services") {
		o.services, o.faultTolerant = g, dirtypages.Supported() == nil
	}

	missing := map[string]func(context.Context) bool{}
	if o.NoOutboundReason != "" {
		missing["loopback filter"] = func(context.Context) bool { return confine.BlockLoopback(about.Groups, ports) == "" }
	}
	if o.xen == nil && xen.IsDom0() {
		missing["Xen"] = func(ctx context.Context) bool { return xenUsable(ctx, xenOptions) }
	}
	return o.runWatched(ctx, g.Lost(), missing)
}

// runWatched calls Run, and ends it when the supervisor is lost. missing holds the failed probes of the features that
// a daemon can only set up at its start. If a probe succeeds later, the daemon restarts, and the guests keep running.
func (o *Options) runWatched(ctx context.Context, lost <-chan struct{}, missing map[string]func(context.Context) bool) error {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchers.Go(func() {
		select {
		case <-lost:
			cancel(errors.New("supervisor exited"))
		case <-ctx.Done():
		}
	})
	for feature, probe := range missing {
		watchers.Go(func() {
			if capability.Await(ctx, probe) {
				o.Log.Info("restarting the daemon to use a feature that has become available", "feature", feature)
				cancel(ErrRestart)
			}
		})
	}
	err := Run(ctx, *o)
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) && !errors.Is(cause, ErrRestart) {
		err = errors.Join(err, cause)
	}
	return err
}

// openXen sets o.xen if the server is a usable Xen dom0. A server without the driver still stores
// data and votes, so a failure is fatal only if domains are running.
func (o *Options) openXen(ctx context.Context, options xen.Options) (closeDriver func(), err error) {
	if !xen.IsDom0() {
		return func() {}, nil
	}
	driver, err := xen.New(ctx, options)
	if err == nil {
		o.xen = driver
		return driver.Close, nil
	}
	if running, listErr := options.Runner.List(ctx); len(running) > 0 || listErr != nil {
		return nil, fmt.Errorf("connect to Xen: %w", err)
	}
	o.Log.Error("this server cannot run Xen domains", "err", err)
	return func() {}, nil
}

// xenUsable reports whether the Xen driver can be opened.
func xenUsable(ctx context.Context, options xen.Options) bool {
	driver, err := xen.New(ctx, options)
	if err == nil {
		driver.Close()
	}
	return err == nil
}

// findUsers determines the users that guests run as.
func findUsers(p paths, g *supervisor.Client) (confine.Users, error) {
	var unable error
	if !g.Supports("user") {
		unable = supervisor.ErrUnsupported
	}
	parents := []string{p.runDir, filepath.Dir(p.machine("x")), filepath.Dir(p.nbd("x"))}
	if rel, err := filepath.Rel(p.dir, p.runDir); err == nil && !strings.HasPrefix(rel, "..") {
		parents = append(parents, p.dir) // Guests may traverse the data directory, because everything else in it is private.
	}
	return confine.Find(unable, p.runDir, parents...)
}

// clusterPorts returns the ports that servers expose to each other and to administrators. They are
// normally the same on all servers.
func (o *Options) clusterPorts(withCeph bool, cephHosts []netip.Addr) loopback.Ports {
	ports := loopback.Ports{
		TCP: []uint16{
			uint16(cmp.Or(o.APIPort, identity.DefaultAPIPort)), uint16(cmp.Or(o.DataPort, identity.DefaultDataPort)),
			uint16(cmp.Or(o.PeerPort, identity.DefaultPeerPort)), uint16(cmp.Or(o.EtcdPort, identity.DefaultEtcdPort)),
			// Other servers may use the defaults.
			identity.DefaultAPIPort, identity.DefaultDataPort, identity.DefaultPeerPort, identity.DefaultEtcdPort,
			etcd.AppPeerPort, etcd.AppPort, layout.RelayPort,
		},
		UDP:        []uint16{layout.Port, layout.WireGuardPort, layout.InnerPort},
		TrustsRoot: share.Port, // An app in the host network could otherwise use any address of the server that a share allows.
	}
	if withCeph {
		ports.Storage, ports.StorageHosts, ports.StorageGroup = driver.DaemonPorts(), cephHosts, cephmount.ClientGroup
	}
	return ports
}

// identifyGuest returns the machine and the epoch of one of the supervisor's processes.
func identifyGuest(processID string) (machineID string, epoch uint64, ok bool) {
	return machine.ParseGuestID(strings.TrimPrefix(strings.TrimPrefix(processID, app.ProcessPrefix), xen.ProcessPrefix))
}
