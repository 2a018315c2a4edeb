package cephstore

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// changing reports whether a deployment has unfinished work, as far as the catalog shows.
func changing(st *catalog.State, s *catalogv1.Store) bool {
	d := s.GetDeployment()
	return d != nil && (!d.GetCreated() ||
		slices.ContainsFunc(d.GetMonitors(), func(m *argonv1.CephMonitor) bool { return !m.GetJoined() || !cephlayout.Stays(st, m) }) ||
		slices.ContainsFunc(d.GetDisks(), func(disk *argonv1.CephDisk) bool {
			starting := disk.GetPhase() == cephrecord.OSDActive && disk.GetUsedBytes() == 0
			return starting || cephlayout.PlanDisk(st, disk, deploy.OSDState{}) != cephlayout.DiskStep{}
		}))
}

// reconcile takes the next steps that make a deployed cluster match its record.
func (m *manager) reconcile(ctx context.Context, admin deploy.Admin) error {
	s, err := m.reconcileMonitors(ctx, admin)
	if err != nil || s.GetRemoving() {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	tree, err := admin.Tree(bounded)
	if err != nil {
		return err
	}
	s, err = cephrecord.ChangeStore(ctx, m.Catalog, m.id, func(s *catalogv1.Store) {
		recordDisks(m.View.State(), s.GetDeployment(), tree)
	})
	if err != nil {
		return err
	}
	st := m.View.State()
	err = m.reconcileLayout(ctx, admin, st, s, tree)
	for _, d := range s.GetDeployment().GetDisks() {
		err = errors.Join(err, m.advanceDisk(ctx, admin, d, cephlayout.PlanDisk(st, d, tree.OSDs[cephrecord.OSDName(d)])))
	}
	if err == nil {
		m.reconciled = m.Now()
	}
	return err
}

// reconcileMonitors adds missing monitors, removes at most one, and returns the updated record.
func (m *manager) reconcileMonitors(ctx context.Context, admin deploy.Admin) (*catalogv1.Store, error) {
	inQuorum, err := admin.Monitors(ctx)
	if err != nil {
		return nil, err
	}
	st, removed := m.View.State(), ""
	update := func(s *catalogv1.Store) {
		if s.GetRemoving() {
			return
		}
		d := s.GetDeployment()
		d.Monitors = slices.DeleteFunc(d.Monitors, func(mon *argonv1.CephMonitor) bool { return mon.GetName() == removed })
		for _, mon := range d.GetMonitors() {
			mon.Joined = mon.GetJoined() || inQuorum[mon.GetName()]
		}
		cephlayout.AddMonitors(st, s)
	}
	s, err := cephrecord.ChangeStore(ctx, m.Catalog, m.id, update)
	if err != nil {
		return nil, err
	}
	if removed = cephlayout.MonitorToRemove(st, s.GetDeployment(), inQuorum); removed == "" {
		return s, nil
	}
	// The server deletes a monitor that leaves the record, so Ceph must stop counting on it first.
	if err := admin.RemoveMonitor(ctx, removed); err != nil {
		return nil, err
	}
	m.emit(s, argonv1.Severity_SEVERITY_INFO, "store-monitor-removed", "monitor "+removed+" removed")
	return cephrecord.ChangeStore(ctx, m.Catalog, m.id, update)
}

// recordDisks copies the OSDs' state to the record, and drops purged disks that no server can erase.
func recordDisks(st *catalog.State, d *argonv1.CephDeployment, tree deploy.Tree) {
	d.NextOsd = max(d.GetNextOsd(), tree.NextOSD) // A restored catalog lacks the disks that were added after its backup.
	d.Disks = slices.DeleteFunc(d.Disks, func(disk *argonv1.CephDisk) bool {
		return disk.GetPhase() == cephrecord.OSDErasing && !st.Servers.Has(disk.GetServerId())
	})
	for _, disk := range d.GetDisks() {
		osd := tree.OSDs[cephrecord.OSDName(disk)]
		if disk.Up = osd.Up; osd.UsedBytes > 0 { // Ceph reports no usage for an OSD that is out.
			disk.UsedBytes = damp(disk.GetUsedBytes(), osd.UsedBytes)
		}
	}
}

func (m *manager) advanceDisk(ctx context.Context, admin deploy.Admin, d *argonv1.CephDisk, step cephlayout.DiskStep) error {
	if step == (cephlayout.DiskStep{}) {
		return nil
	}
	if step.IfSafe {
		blocker, err := admin.DestroyBlocker(ctx, cephrecord.OSDName(d))
		if err != nil {
			return err
		}
		if blocker != "" {
			return m.recordPhase(ctx, d, d.GetPhase(), blocker)
		}
	}
	if step.Verb != "" {
		if err := admin.Do(ctx, []string{"osd", step.Verb, cephrecord.OSDName(d)}); err != nil {
			return err
		}
	}
	return m.recordPhase(ctx, d, step.Phase, "")
}

// recordPhase records a disk's phase, and the condition that keeps the disk in that phase.
func (m *manager) recordPhase(ctx context.Context, d *argonv1.CephDisk, to argonv1.CephDiskPhase, wait string) error {
	_, err := cephrecord.ChangeStore(ctx, m.Catalog, m.id, func(s *catalogv1.Store) {
		for _, current := range s.GetDeployment().GetDisks() {
			if proto.Equal(current, d) { // Otherwise the next pass decides again.
				current.Phase, current.WaitingFor = to, wait
			}
		}
	})
	return err
}

// reconcileLayout moves hosts to their zones, and then creates or adjusts the pools.
func (m *manager) reconcileLayout(ctx context.Context, admin deploy.Admin, st *catalog.State, s *catalogv1.Store, tree deploy.Tree) error {
	depth := cephlayout.ZoneDepth(st, s)
	for _, server := range cephlayout.DataServers(st, s) {
		want := cephlayout.LocationAt(server, depth)
		switch zone, exists := tree.Parents[want.Host]; {
		case !exists:
			return nil // The layout counts on a server whose first OSD has not started.
		case zone != want.Zone:
			if err := admin.MoveHost(ctx, want); err != nil {
				return err
			}
		}
	}
	layout := cephlayout.Layout(st, s)
	if !s.GetDeployment().GetCreated() {
		return m.create(ctx, admin, s.GetDeployment(), layout)
	}
	if m.layout != layout {
		if err := admin.SetLayout(ctx, layout); err != nil {
			return err
		}
		m.layout = layout
	}
	return nil
}

// create creates the pools, and marks the deployment as created once all its daemons serve.
func (m *manager) create(ctx context.Context, admin deploy.Admin, d *argonv1.CephDeployment, layout deploy.Layout) error {
	if slices.ContainsFunc(d.GetDisks(), func(disk *argonv1.CephDisk) bool { return !disk.GetUp() && !disk.GetLeaving() }) ||
		slices.ContainsFunc(d.GetMonitors(), func(mon *argonv1.CephMonitor) bool { return !mon.GetJoined() }) {
		return nil
	}
	if !m.poolsCreated {
		if err := admin.CreatePools(ctx, layout); err != nil {
			return err
		}
		if err := admin.SetLayout(ctx, layout); err != nil {
			return err
		}
		m.poolsCreated = true
	}
	if serving, err := admin.Serving(ctx); !serving {
		return err
	}
	_, err := cephrecord.ChangeStore(ctx, m.Catalog, m.id, func(s *catalogv1.Store) { s.Deployment.Created = true })
	return err
}
