package cephstore

import (
	"context"
	"sync/atomic"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// lossInterval is the time between two checks for lost servers. A check reads only memory.
const lossInterval = 100 * time.Millisecond

// LossReports remembers which lost servers have been reported to the deployed store. The zero value is
// ready to use, and is safe for concurrent use.
type LossReports struct {
	reported atomic.Pointer[map[string]time.Time]
}

// Pending reports whether a lost server has Ceph daemons that have not been marked down yet.
func (r *LossReports) Pending(s *catalogv1.Store, lost map[string]time.Time) bool {
	return len(r.due(s, lost)) > 0
}

func (r *LossReports) due(s *catalogv1.Store, lost map[string]time.Time) [][]string {
	if reported := r.reported.Load(); reported != nil {
		return lossCommands(s, lost, *reported)
	}
	return lossCommands(s, lost, nil)
}

// reportLosses tells Ceph about each lost server until ctx is done or the store has been removed.
// Each loss is reported once: if only Argon's daemon has failed, Ceph's daemons rejoin and stay.
func (l Leader) reportLosses(ctx context.Context, storeID string) {
	for backoff.Sleep(ctx, lossInterval) == nil {
		s, lost := l.View.State().Stores.Get(storeID), l.Lost()
		if s == nil || s.GetRemoving() {
			return
		}
		commands := l.Reports.due(s, lost)
		if len(commands) == 0 {
			continue
		}
		if err := l.runCommands(ctx, s, commands); err != nil {
			l.Log.Warn("failed to report lost servers to Ceph", "store", s.GetMeta().GetName(), "err", err)
			_ = backoff.Sleep(ctx, time.Second) // The loop's condition handles cancellation.
			continue
		}
		l.Reports.reported.Store(&lost)
		l.emit(s, argonv1.Severity_SEVERITY_WARNING, "store-failover", "marked the Ceph daemons of lost servers as down")
	}
}

func (l Leader) runCommands(ctx context.Context, s *catalogv1.Store, commands [][]string) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	c, err := l.Client(ctx, s.GetMeta().GetName())
	if err != nil {
		return err
	}
	return c.Batch(ctx, commands...)
}

// lossCommands returns the Ceph commands for the losses that have not been reported, most urgent first.
//
// OSDs are marked down but not dead. Fencing does not stop them, so an isolated OSD may serve reads
// until its read lease expires, and peering has to wait for that.
func lossCommands(s *catalogv1.Store, lost, reported map[string]time.Time) (commands [][]string) {
	d := s.GetDeployment()
	isNew := func(serverID string) bool {
		since, isLost := lost[serverID]
		return isLost && !since.Equal(reported[serverID])
	}
	var osds []string
	for _, disk := range d.GetDisks() {
		if isNew(disk.GetServerId()) {
			osds = append(osds, cephrecord.OSDName(disk))
		}
	}
	if len(osds) > 0 && d.GetReplicas() > 1 {
		commands = append(commands, append([]string{"osd", "down"}, osds...))
	}
	for _, m := range d.GetMonitors() {
		if isNew(m.GetServerId()) && len(d.GetMonitors()) > 1 {
			commands = append(commands, []string{"mds", "fail", m.GetName()}, []string{"mgr", "fail", m.GetName()})
		}
	}
	return commands
}
