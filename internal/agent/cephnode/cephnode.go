// Package cephnode reconciles this server's Ceph daemons with the record of the deployed store. It
// prepares their data, has the supervisor run them, and erases them when the record says so.
//
// A missing record never erases anything, because the catalog may have been restored from a backup.
// Decisions about the Ceph cluster belong to package controller/cephstore.
package cephnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	// retryInterval is the longest time between two passes while a store is deployed.
	retryInterval = 5 * time.Second
	passTimeout   = 5 * time.Minute
)

// Clients provides access to a store by name.
type Clients interface {
	Client(ctx context.Context, name string) (*cephcli.Client, error)
	Key(ctx context.Context, store *catalogv1.Store) (string, error)
}

// Reconciler manages one server's Ceph daemons.
type Reconciler struct {
	ServerID string
	// Dir holds a directory for each Ceph cluster, and RunDir the daemons' sockets.
	Dir, RunDir string
	Catalog     *catalog.Store
	View        *catalog.View
	Clients     Clients
	Keys        luks.KeyStore
	// Supervisor is nil if this server cannot run Ceph's daemons.
	Supervisor proc.ServiceRunner
	// BlockPorts sets whether guests with user-mode networking are kept from Ceph's ports: on the given hosts, or
	// everywhere if there are none. It is nil if those guests have no outbound access at all.
	BlockPorts func(block bool, hosts []netip.Addr) error
	Log        *slog.Logger

	// located is set once the devices have been looked up since the daemon started.
	located bool
	// blockedHosts is the last argument of BlockPorts.
	blockedHosts []netip.Addr
}

// Run reconciles until ctx is done. Ceph's daemons keep running afterwards.
func (r *Reconciler) Run(ctx context.Context) error {
	for {
		changed, st := r.View.ChangedAmong(catalog.KindStore), r.View.State()
		err := r.reconcile(ctx, st)
		if err != nil && ctx.Err() == nil {
			r.Log.Warn("failed to reconcile Ceph daemons", "err", err)
		}
		var retry <-chan time.Time
		if err != nil || cephrecord.DeployedStore(st) != nil {
			retry = time.After(retryInterval)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (r *Reconciler) reconcile(ctx context.Context, st *catalog.State) error {
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	s, server := cephrecord.DeployedStore(st), st.Servers.Get(r.ServerID)
	if err := r.guardPorts(st); err != nil || r.Supervisor == nil {
		return err
	}
	if s == nil || server == nil {
		return r.setServices(ctx, nil)
	}
	p := pass{Reconciler: r, store: s, node: deploy.Node{
		Dir: filepath.Join(r.Dir, s.GetCeph().GetFsid()), RunDir: r.RunDir, FSID: s.GetCeph().GetFsid(),
		Monitors: s.GetCeph().GetMonitors(),
		Address:  server.GetAddress(), Location: cephlayout.Location(st, s, server),
	}}
	if s.GetRemoving() {
		return p.destroy(ctx)
	}
	var err error
	if cephrecord.RunsCeph(s, r.ServerID) {
		err = p.node.Configure()
	}
	// Prepared daemons start first, because preparing others needs a quorum of monitors.
	if err := errors.Join(err, p.runDaemons(ctx)); err != nil {
		return err
	}
	if m := cephrecord.MonitorOn(s, r.ServerID); m != nil {
		err = p.reconcileMonitor(ctx, m)
	}
	for _, d := range cephrecord.OSDsOn(s, r.ServerID) {
		err = errors.Join(err, p.reconcileDisk(ctx, d))
	}
	r.located = r.located || err == nil
	return err
}

// PortsBlocked reports whether the last Reconciler with this RunDir has blocked Ceph's ports. It lets a
// restarted daemon keep them blocked before it has read the catalog.
func PortsBlocked(runDir string) bool {
	_, err := os.Stat(runDir)
	return err == nil
}

// guardPorts keeps guests from the daemons of all stores. Those of a deployed store can be on any server.
func (r *Reconciler) guardPorts(st *catalog.State) error {
	block, hosts := true, []netip.Addr(nil)
	if cephrecord.DeployedStore(st) == nil {
		hosts = driver.DaemonAddresses(st)
		block = len(hosts) > 0
	}
	if r.BlockPorts == nil || block == PortsBlocked(r.RunDir) && slices.Equal(hosts, r.blockedHosts) {
		return nil
	}
	if err := r.BlockPorts(block, hosts); err != nil {
		return fmt.Errorf("update the guests' port filter: %w", err)
	}
	if r.blockedHosts = hosts; block {
		return os.MkdirAll(r.RunDir, 0o700)
	}
	return os.RemoveAll(r.RunDir)
}

// setServices uses the group without a name, which older supervisors support too.
func (r *Reconciler) setServices(ctx context.Context, desired []proc.Service) error {
	return proc.AwaitServices(ctx, r.Supervisor, "", desired)
}

// pass is one reconciliation against one version of the store's record.
type pass struct {
	*Reconciler
	store *catalogv1.Store
	node  deploy.Node
}

// update changes the store's record. It does not contact the catalog if the record already matches.
func (p pass) update(ctx context.Context, change func(*catalogv1.Store)) error {
	next := proto.CloneOf(p.store)
	if change(next); proto.Equal(next, p.store) {
		return nil
	}
	_, err := cephrecord.ChangeStore(ctx, p.Catalog, p.store.GetMeta().GetId(), change)
	return err
}

// mayRun reports whether a prepared daemon should run. The first monitor and each OSD wait until the
// catalog shows them as prepared, so that a daemon that has held data is never prepared again.
func mayRun(d *argonv1.CephDeployment, daemon deploy.Daemon) bool {
	for _, disk := range d.GetDisks() {
		if cephrecord.OSDName(disk) == daemon.String() {
			return disk.GetPhase() >= cephrecord.OSDActive && disk.GetPhase() <= cephrecord.OSDDrained
		}
	}
	return d.GetBootstrapped() && !cephlayout.Retired(d, daemon.ID)
}

// runDaemons starts and stops the prepared daemons, and deletes the data of retired monitors.
func (p pass) runDaemons(ctx context.Context) error {
	daemons, err := p.node.Daemons()
	if err != nil {
		return err
	}
	var desired []proc.Service
	for _, d := range daemons {
		if mayRun(p.store.GetDeployment(), d) {
			desired = append(desired, p.node.Service(d))
		}
	}
	if err := p.setServices(ctx, desired); err != nil {
		return err
	}
	for _, d := range daemons {
		if cephlayout.Retired(p.store.GetDeployment(), d.ID) {
			err = errors.Join(err, p.node.Remove(d))
		}
	}
	return err
}

func (p pass) reconcileMonitor(ctx context.Context, m *argonv1.CephMonitor) (err error) {
	switch d := p.store.GetDeployment(); {
	case d.GetBootstrapped():
		err = p.prepareMonitor(ctx, m.GetName())
	case d.GetMonitors()[0] == m:
		err = p.bootstrap(ctx, m.GetName())
	}
	return errors.Join(err, p.update(ctx, func(s *catalogv1.Store) {
		if current := cephrecord.MonitorOn(s, p.ServerID); current != nil {
			current.Problem = problem(err)
		}
	}))
}

func (p pass) bootstrap(ctx context.Context, name string) error {
	key, err := p.Clients.Key(ctx, p.store)
	if err != nil {
		return err
	}
	if err := p.node.Bootstrap(ctx, name, key); err != nil {
		return err
	}
	return p.update(ctx, func(s *catalogv1.Store) { s.Deployment.Bootstrapped = true })
}

func (p pass) prepareMonitor(ctx context.Context, name string) error {
	c, err := p.Clients.Client(ctx, p.store.GetMeta().GetName())
	if err != nil {
		return err
	}
	for _, prepare := range []func(context.Context, *cephcli.Client, string) error{
		p.node.PrepareManager, p.node.PrepareMDS, p.node.PrepareMonitor,
	} {
		if err := prepare(ctx, c, name); err != nil {
			return err
		}
	}
	return p.runDaemons(ctx)
}

func (p pass) reconcileDisk(ctx context.Context, d *argonv1.CephDisk) (err error) {
	switch phase := d.GetPhase(); {
	case !p.store.GetDeployment().GetBootstrapped(), phase == cephrecord.OSDStopping:
	case phase == cephrecord.OSDFormatting:
		err = p.format(ctx, d)
	case phase == cephrecord.OSDErasing:
		err = p.erase(ctx, d)
	case !p.node.Prepared(p.diskOf(d).Daemon()):
		err = fmt.Errorf("the directory of %s is missing from %s", cephrecord.OSDName(d), p.node.Dir)
	case !p.located || !d.GetUp() || d.GetProblem() != "":
		err = p.node.Locate(ctx, p.diskOf(d))
	}
	return p.updateDisk(ctx, d, func(current *argonv1.CephDisk) { current.Problem = problem(err) })
}

// updateDisk changes a disk's entry, unless the disk has entered another phase.
func (p pass) updateDisk(ctx context.Context, d *argonv1.CephDisk, change func(*argonv1.CephDisk)) error {
	return p.update(ctx, func(s *catalogv1.Store) {
		for _, current := range s.GetDeployment().GetDisks() {
			if current.GetUuid() == d.GetUuid() && current.GetPhase() == d.GetPhase() {
				change(current)
			}
		}
	})
}

func (p pass) format(ctx context.Context, d *argonv1.CephDisk) error {
	c, err := p.Clients.Client(ctx, p.store.GetMeta().GetName())
	if err != nil {
		return err
	}
	if err := p.node.PrepareOSD(ctx, c, p.diskOf(d)); err != nil {
		return err
	}
	return p.updateDisk(ctx, d, func(current *argonv1.CephDisk) { current.Phase, current.Problem = cephrecord.OSDActive, "" })
}

// erase releases the device of a stopped OSD, and deletes the disk's entry.
func (p pass) erase(ctx context.Context, d *argonv1.CephDisk) error {
	if err := errors.Join(p.diskOf(d).Erase(ctx), p.node.Remove(p.diskOf(d).Daemon())); err != nil {
		return err
	}
	return p.update(ctx, func(s *catalogv1.Store) {
		s.Deployment.Disks = slices.DeleteFunc(s.Deployment.Disks, func(other *argonv1.CephDisk) bool {
			return other.GetUuid() == d.GetUuid()
		})
	})
}

// destroy removes this server's part of a store that is being removed.
func (p pass) destroy(ctx context.Context) error {
	if err := p.setServices(ctx, nil); err != nil {
		return err
	}
	for _, d := range cephrecord.OSDsOn(p.store, p.ServerID) {
		if err := p.erase(ctx, d); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(p.node.Dir); err != nil {
		return err
	}
	return p.update(ctx, func(s *catalogv1.Store) {
		cephrecord.DropCephServers(s.GetDeployment(), func(id string) bool { return id == p.ServerID })
	})
}

func (p pass) diskOf(d *argonv1.CephDisk) deploy.Disk {
	return deploy.Disk{Number: d.GetOsd(), UUID: d.GetUuid(), Path: d.GetPath(), Volume: luks.Volume(d.GetKeyId()), Keys: p.Keys}
}

func problem(err error) string {
	if err == nil {
		return ""
	}
	return fieldlimit.Truncate(err.Error())
}
