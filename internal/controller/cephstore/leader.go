// Package cephstore contains the leader's work for Ceph stores. It reports the health of every store.
// For a deployed store, it also places the monitors, creates the pools, drains and removes disks, and
// tells Ceph about lost servers.
//
// Preparing and running the daemons belongs to package agent/cephnode, and API requests to
// resource/stores.
package cephstore

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
	"github.com/argon-cluster/argon/internal/volume/ceph/probe"
)

const (
	// idleInterval and busyInterval separate the passes over a store that is settled or changing.
	idleInterval = 10 * time.Second
	busyInterval = 2 * time.Second
	// detailInterval is the longest time between two readings of usage, scrubs and disks. Each Ceph
	// command costs about half a second of CPU time.
	detailInterval = time.Minute
	// readTimeout and changeTimeout bound a group of commands.
	readTimeout   = 30 * time.Second
	changeTimeout = 2 * time.Minute
)

// Leader manages the cluster's Ceph stores. Its view must hold the whole catalog.
type Leader struct {
	Catalog *catalog.Store
	View    *catalog.View
	// Client returns a client for the named store.
	Client func(ctx context.Context, name string) (*cephcli.Client, error)
	// Lost returns the lost servers by ID, with the time at which each loss was noticed.
	Lost    func() map[string]time.Time
	Reports *LossReports
	Emit    func(*argonv1.Event)
	Now     func() time.Time
	Log     *slog.Logger
}

// Run manages each store in its own goroutine, so that an unreachable store delays no other. It
// returns when ctx is done.
func (l Leader) Run(ctx context.Context) error {
	var workers sync.WaitGroup
	defer workers.Wait()
	started := map[string]bool{}
	for {
		changed := l.View.ChangedAmong(catalog.KindStore)
		for id, s := range l.View.State().Stores.All() {
			if started[id] {
				continue
			}
			started[id] = true
			workers.Go(func() { (&manager{Leader: l, id: id}).run(ctx) })
			if s.GetDeployment() != nil {
				workers.Go(func() { l.reportLosses(ctx, id) })
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l Leader) emit(s *catalogv1.Store, severity argonv1.Severity, reason, message string) {
	l.Emit(&argonv1.Event{
		Severity: severity, Kind: catalog.KindStore, SubjectId: s.GetMeta().GetId(), SubjectName: s.GetMeta().GetName(),
		Reason: reason, Message: message,
	})
}

// manager manages one store. Its state only saves commands, so a new leader can start without it.
type manager struct {
	Leader
	id string
	// detailsRead and reconciled are the times of the last full observation and reconciliation.
	detailsRead, reconciled time.Time
	poolsCreated            bool
	// layout is the last layout that was applied to the pools.
	layout deploy.Layout
}

// run returns when ctx is done or the store has been removed.
func (m *manager) run(ctx context.Context) {
	for ctx.Err() == nil {
		changed, st := m.View.ChangedAmong(catalog.KindStore), m.View.State()
		s := st.Stores.Get(m.id)
		if s == nil {
			return
		}
		if err := panics.Catch(func() error { return m.pass(ctx, st, s) }); err != nil && ctx.Err() == nil {
			m.Log.Warn("failed to manage Ceph store", "store", s.GetMeta().GetName(), "err", err)
		}
		if backoff.Sleep(ctx, busyInterval) != nil || changing(st, s) {
			continue
		}
		select {
		case <-changed:
		case <-time.After(idleInterval - busyInterval):
		case <-ctx.Done():
		}
	}
}

func (m *manager) pass(ctx context.Context, st *catalog.State, s *catalogv1.Store) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	d := s.GetDeployment()
	if s.GetRemoving() {
		return m.finishRemoval(ctx, st, s)
	}
	if d != nil && !d.GetBootstrapped() {
		return nil
	}
	c, err := m.Client(ctx, s.GetMeta().GetName())
	if err != nil {
		return err
	}
	if d == nil || d.GetCreated() {
		if err := m.observe(ctx, c, s); err != nil || d == nil {
			return err
		}
	}
	if !changing(st, s) && m.layout == cephlayout.Layout(st, s) && m.Now().Sub(m.reconciled) < detailInterval {
		return nil
	}
	return m.reconcile(ctx, deploy.Admin{Client: c})
}

// finishRemoval deletes a store and its key once every server has removed its daemons.
func (m *manager) finishRemoval(ctx context.Context, st *catalog.State, s *catalogv1.Store) error {
	for id := range st.Servers.All() {
		if cephrecord.RunsCeph(s, id) {
			return nil
		}
	}
	txn := m.Catalog.Txn().Delete(s)
	if key := catalog.Named(&st.Secrets, s.GetCeph().GetKeySecret()); key != nil && !key.GetMeta().GetDeletionProtection() {
		txn.Delete(key)
	}
	if err := txn.Commit(ctx); err != nil {
		return err
	}
	m.emit(s, argonv1.Severity_SEVERITY_INFO, "store-removed", "removed")
	return nil
}

// observe updates a store's status. It returns an error if Ceph is unreachable.
func (m *manager) observe(ctx context.Context, c *cephcli.Client, s *catalogv1.Store) error {
	bounded, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	old := cmp.Or(s.GetStatus(), &catalogv1.StoreStatus{})
	health, unreachable := probe.Health(bounded, c)
	next := proto.CloneOf(old)
	next.Health, next.Detail, next.RedundancyReduced = health.GetHealth(), health.GetDetail(), health.GetRedundancyReduced()
	if !proto.Equal(old, next) {
		m.detailsRead, m.reconciled = time.Time{}, time.Time{}
	}
	if unreachable == nil && m.Now().Sub(m.detailsRead) >= detailInterval {
		m.detailsRead = m.Now()
		var err error
		if s.GetDeployment() == nil {
			if next.DaemonAddresses, err = probe.Addresses(bounded, c); err != nil {
				next.DaemonAddresses = old.GetDaemonAddresses()
			}
		}
		if err := errors.Join(err, probe.Usage(bounded, c, next), probe.Scrubs(bounded, c, next)); err != nil {
			m.Log.Warn("failed to read the details of Ceph store", "store", s.GetMeta().GetName(), "err", err)
		}
		next.UsedBytes, next.AvailableBytes = damp(old.GetUsedBytes(), next.GetUsedBytes()),
			damp(old.GetAvailableBytes(), next.GetAvailableBytes())
	}
	if _, err := cephrecord.ChangeStore(ctx, m.Catalog, m.id, func(s *catalogv1.Store) { s.Status = next }); err != nil {
		return err
	}
	m.announce(s, old, next)
	return unreachable
}

// damp returns the recorded size unless the measured size differs by more than 1 %.
func damp(recorded, measured uint64) uint64 {
	if max(recorded, measured)-min(recorded, measured) <= recorded/100 {
		return recorded
	}
	return measured
}

func (m *manager) announce(s *catalogv1.Store, old, next *catalogv1.StoreStatus) {
	switch health := record.FormatEnum(next.GetHealth()); next.GetHealth() {
	case old.GetHealth():
	case cephrecord.StoreHealthy:
		m.emit(s, argonv1.Severity_SEVERITY_INFO, "store-healthy", "is healthy")
	default:
		m.emit(s, argonv1.Severity_SEVERITY_WARNING, "store-"+health, "is "+health+": "+next.GetDetail())
	}
	if next.GetFull() && !old.GetFull() {
		m.emit(s, argonv1.Severity_SEVERITY_WARNING, "store-full",
			"is full: writes to volumes wait for free space, and writes to shares can fail")
	}
}
