package workload

import (
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// NeedsTarget reports whether a workload needs a failover target (docs/decisions/0128). It does if it starts from images, is meant
// to keep running, and is not bound to its server.
func NeedsTarget(st *catalog.State, m *catalogv1.Machine) bool {
	of := m.GetInstanceOf()
	return record.ToRun(m) && len(st.ImagesToRun(m)) > 0 && of.GetRun() == 0 && of.GetServerId() == "" && !HasLocalVolume(st, m)
}

// failedTargets returns the servers that have failed to prepare a workload's images, and have not recovered since.
func failedTargets(m *catalogv1.Machine) []string {
	target := m.GetFailoverTarget()
	recovered := func(id string) bool { return id == target.GetServerId() && target.GetError() == "" }
	return slices.DeleteFunc(slices.Clone(target.GetFailedServerIds()), recovered)
}

// TargetFailure returns an error if a workload's failover target has failed to prepare an image.
func TargetFailure(st *catalog.State, m *catalogv1.Machine) error {
	target := m.GetFailoverTarget()
	if target.GetError() == "" {
		return nil
	}
	return fmt.Errorf("server %s cannot prepare an image: %s", st.Servers.Get(target.GetServerId()).GetMeta().GetName(), target.GetError())
}

// PlaceTarget returns the server that would take a workload over now, or "" if there is none. It prefers the present target.
func PlaceTarget(l *placement.Ledger, m *catalogv1.Machine) string {
	d := Demand(l.State(), m)
	d.Not, d.Scatter = []string{m.GetAssignment().GetServerId()}, m.GetMeta().GetId()
	serverID, _ := l.Place(d) // The cluster's survivability reports a lack of capacity.
	return serverID
}

// HasExcludedTarget reports whether a workload's zone or labels exclude its failover target, which must then get no further image.
func HasExcludedTarget(st *catalog.State, m *catalogv1.Machine) bool {
	if m.GetFailoverTarget() == nil {
		return false
	}
	d, target := Demand(st, m), st.Servers.Get(m.GetFailoverTarget().GetServerId())
	return d.Zone != "" && !record.InZone(target, d.Zone) || checkLabels(d.Labels, target) != nil
}
