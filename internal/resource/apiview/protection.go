package apiview

import (
	"cmp"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// protectionOf returns nil unless a machine is fault-tolerant and runs.
func protectionOf(st *catalog.State, m *catalogv1.Machine) *argonv1.Protection {
	if !record.FaultTolerant(m.GetSpec()) || !record.ToRun(m) || !record.HasGuest(m) {
		return nil
	}
	standby, serverID := record.StandbyOf(m), record.StandbyServer(m)
	if serverID == "" {
		why := cmp.Or(workload.StandbyBlocker(st, m), m.GetAssignment().GetUnprotected().GetReason(), "it has no standby yet")
		return &argonv1.Protection{Reason: why}
	}
	p := &argonv1.Protection{Standby: resource.ServerName(st, serverID)}
	switch {
	case !placement.Alive(st, serverID):
		p.Reason = "server " + p.GetStandby() + ", which holds its standby, is down"
	case standby.GetPhase() < record.StandbyValid:
		p.Reason = "its memory is being copied to server " + p.GetStandby()
	default:
		p.Protected, p.Since, p.AddedLatency = true, standby.GetSince(), standby.GetLatency()
	}
	return p
}
