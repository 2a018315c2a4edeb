package balance

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// This file has what counts as it was measured.

// usageOf is what a machine uses; nil if that is not known. Servers tell seldom, so of one that has
// just migrated it may be the server before that knows.
func (b *balance) usageOf(m *argonv1.Machine) *argonv1.WorkloadUsage {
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

// recount is a server's shares by the machines that it has now, not those that it last told of. Else
// one after the other would leave for a load that has left with the first. That takes too long to do
// for all servers.
func (b *balance) recount(serverID string) share {
	i := b.place[serverID]
	if l := &b.loads[i]; !b.recounted[i] {
		b.recounted[i] = true
		var here []*argonv1.WorkloadUsage
		for m := range b.st.MachinesOn(serverID) {
			if b.spent += thingEffort; m.GetAssignment().GetServerId() == serverID {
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

// idlest is the server that has the least of what a machine takes most of, but for its own and some
// more, whose places are in order. Placement would not find it: that goes by promises.
func (b *balance) idlest(m *argonv1.Machine, from string, but []int) (serverID string) {
	takes, own, least := b.ofMachine(m, from), b.place[from], 0.0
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

// headway is which part of what is sent for a move brings it nearer to its end, from 0 to 1: the rest
// is what the guest writes meanwhile. A move is taken to get half of the slower card.
func (b *balance) headway(m *argonv1.Machine, from, to string) float64 {
	speed := min(placement.LinkSpeed(b.st, from), placement.LinkSpeed(b.st, to)) / 2
	return max(0, 1-float64(b.usageOf(m).GetWrittenBytesPerSecond())/speed)
}
