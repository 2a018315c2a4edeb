package apiview

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// protectionOf returns nil unless a machine is fault-tolerant and runs.
func protectionOf(st *catalog.State, m *catalogv1.Machine) *argonv1.Protection {
	if !record.FaultTolerant(m.GetSpec()) || !record.ToRun(m) || !record.HasGuest(m) {
		return nil
	}
	p := &argonv1.Protection{Reason: workload.ProtectionGap(st, m)}
	if serverID := record.StandbyServer(m); serverID != "" {
		p.Standby = resource.ServerName(st, serverID)
	}
	if standby := record.StandbyOf(m); p.GetReason() == "" {
		p.Protected, p.Since, p.AddedLatency = true, standby.GetSince(), standby.GetLatency()
	}
	return p
}
