package workload

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

const devicesChanging = "its devices are changing"

// ProtectionGap explains why a running fault-tolerant machine would not continue after the loss of its server, or returns "".
func ProtectionGap(st *catalog.State, m *catalogv1.Machine) string {
	serverID, phase := record.StandbyServer(m), record.StandbyOf(m).GetPhase()
	name := st.Servers.Get(serverID).GetMeta().GetName()
	switch last := m.GetAssignment().GetUnprotected(); {
	case serverID == "" && last.GetFailures() > 1:
		delayed := fmt.Sprintf("%s; %d attempts in a row have failed, which delays the next one", last.GetReason(), last.GetFailures())
		return cmp.Or(StandbyBlocker(st, m), delayed)
	case serverID == "":
		return cmp.Or(StandbyBlocker(st, m), last.GetReason(), "it has no standby yet")
	case !placement.Alive(st, serverID):
		return "server " + name + ", which holds its standby, is down"
	case phase < record.StandbyValid && !record.Running(m):
		return "its memory can be copied only while it runs"
	case phase == record.StandbyNamed && m.GetStatus().GetDevicesDetail() != "":
		return devicesChanging + ": " + m.GetStatus().GetDevicesDetail()
	case phase < record.StandbyValid:
		return "its memory is being copied to server " + name
	case st.Cluster.GetHaPaused() != nil:
		return "high availability is paused"
	}
	for _, d := range record.EffectiveHardware(m).GetDisks() {
		if v := st.Volumes.Get(d.GetId()); placement.HasOnlyInSyncReplica(st, v, m.GetAssignment().GetServerId()) {
			return fmt.Sprintf("volume %s is in sync only on the machine's own server", v.GetMeta().GetName())
		}
	}
	return ""
}

// StandbyBlocker explains why a machine must not have a standby now, or returns "".
func StandbyBlocker(st *catalog.State, m *catalogv1.Machine) string {
	switch a := m.GetAssignment(); {
	case !record.FaultTolerant(m.GetSpec()):
		return "its failover policy has changed"
	case st.Cluster.GetSchemaVersion() < catalog.FaultToleranceSchema:
		return "some servers have not been upgraded"
	case !record.ToRunHere(m) || !record.HasGuest(m):
		return "it is not running"
	case st.Cluster.GetShutdown() != nil:
		return "the cluster is shutting down"
	case a.GetMigration() != nil || a.GetMove() != nil:
		return "it is moving to another server"
	case PendingCheckpoint(st, m) != nil:
		return "its memory is being saved"
	case !record.PendingChange(m).None() && m.GetStatus().GetDevicesDetail() == "": // After an error, the primary decides.
		return devicesChanging
	case HasLocalVolume(st, m):
		return "it has a local volume"
	case a.GetActiveHardware().GetMaxMemoryBytes() != 0 || hardware.ContinueObstacle(record.AsStarted(m).GetSpec()) != "":
		return "its guest still has hardware that prevents that: restart the machine"
	}
	return ""
}

// PlaceStandby chooses the server for the standby of a running machine. It prefers another zone, from the top level down, and
// avoids the server of a standby that has just failed.
func PlaceStandby(l *placement.Ledger, m *catalogv1.Machine) (serverID string, err error) {
	st := l.State()
	d := ElsewhereDemand(st, record.AsStarted(m))
	d.Need, d.FaultTolerant, d.Affinity = placement.StandbyNeed(m), true, ""
	zones, primary := strings.Split(st.Servers.Get(d.At).GetZone(), "/"), d.Not
	if last := m.GetAssignment().GetUnprotected(); last.GetFailures() > 0 {
		d.LastResort = []string{last.GetServerId()}
	}
	for depth := 1; depth <= len(zones) && zones[0] != ""; depth++ {
		d.Not = slices.Clone(d.LastResort)
		for id, s := range st.Servers.All() {
			if record.InZone(s, strings.Join(zones[:depth], "/")) {
				d.Not = append(d.Not, id)
			}
		}
		if serverID, err = l.Place(d); err == nil {
			return serverID, nil
		}
	}
	d.Not = primary
	if serverID, err = l.Place(d); err != nil {
		return "", fmt.Errorf("no other server can hold a standby: %w", err)
	}
	return serverID, nil
}

// TakeoverServer returns the server whose standby can continue a machine that has lost its guest, or "" if there is none.
func TakeoverServer(m *catalogv1.Machine) string {
	s := record.StandbyOf(m)
	if valid := s.GetPhase() == record.StandbyValid || s.GetPhase() == record.StandbyAbandoned; !valid {
		return ""
	}
	if m.GetAssignment().GetMove() != nil || m.GetRun().GetResume() != nil { // A user has asked for a new guest.
		return ""
	}
	return s.GetServerId()
}
