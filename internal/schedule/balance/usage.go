package balance

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file accounts for measured usage.

// usageOf returns a machine's measured usage, or nil if it is unknown. Servers report infrequently,
// so the usage of a recently migrated machine may come from its previous server.
func (b *balance) usageOf(m *catalogv1.Machine) *argonv1.WorkloadUsage {
	id, a := m.GetMeta().GetId(), m.GetAssignment()
	if w, known := b.usage[id]; known {
		return w
	}
	for _, on := range []string{a.GetServerId(), a.GetLastMigration().GetFromServerId()} {
		for _, w := range b.st.Usage.Get(on).GetWorkloads() {
			if w.GetMachineId() == id {
				b.usage[id] = w
				return w
			}
		}
	}
	b.usage[id] = nil
	return nil
}

// recount computes a server's utilization from the machines that are assigned to the server now.
// The server's last usage report may still include a busy machine that has left. Relying on that
// report would move more machines away than necessary. recount is too expensive to run for all
// servers.
func (b *balance) recount(serverID string) share {
	i := b.indexByID[serverID]
	if l := &b.loads[i]; !b.recounted[i] {
		b.recounted[i] = true
		var here []*argonv1.WorkloadUsage
		for m := range b.st.MachinesOn(serverID) {
			if b.spent += objectEffort; m.GetAssignment().GetServerId() == serverID {
				here = append(here, b.usageOf(m))
			}
		}
		var told, is share
		told[resident], told[network] = placement.UsedOf(b.st, l.Server, b.st.Usage.Get(serverID).GetWorkloads()...)
		is[resident], is[network] = placement.UsedOf(b.st, l.Server, here...)
		b.add(serverID, told, -1)
		b.add(serverID, is, 1)
	}
	return sharesOf(&b.loads[i])
}

// idlest returns the server with the lowest measured load, weighted by the resources that the
// machine uses. It skips the machine's own server and the servers whose indexes are in the last
// argument, which must be sorted. Ordinary placement would not find this server, because placement
// considers allocations rather than measured usage.
func (b *balance) idlest(m *catalogv1.Machine, from string, but []int) (serverID string) {
	takes, own, least := b.ofMachine(m, from), b.indexByID[from], 0.0
	for i := range b.loads {
		if len(but) > 0 && but[0] == i {
			but = but[1:]
			continue
		}
		l, load := &b.loads[i], 0.0
		for k, x := range sharesOf(l) {
			load += x * takes[k]
		}
		if l.Runs && i != own && l.Memory+takes[memory] <= 1 && (serverID == "" || load < least) {
			serverID, least = l.Server.GetMeta().GetId(), load
		}
	}
	return serverID
}

// convergence estimates the fraction, from 0 to 1, of a live migration's bandwidth that makes
// progress. The remaining bandwidth is spent resending data that the guest modifies in the
// meantime. A migration is assumed to get half the bandwidth of the slower of the two servers'
// NICs.
func (b *balance) convergence(m *catalogv1.Machine, from, to string) float64 {
	speed := min(placement.LinkSpeed(b.st, from), placement.LinkSpeed(b.st, to)) / 2
	return max(0, 1-float64(b.usageOf(m).GetWrittenBytesPerSecond())/speed)
}
