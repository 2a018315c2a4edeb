package balance

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// machines returns the candidate machine moves off a server.
func (b *balance) machines(from string) (found []moveCandidate) {
	here := b.recount(from)
	for m := range b.st.MachinesOn(from) {
		b.spent += objectEffort
		a := m.GetAssignment()
		if a.GetServerId() != from || a.GetMigration() != nil || a.GetMove() != nil || !record.Running(m) || !record.ToRun(m) ||
			m.GetInstanceOf().GetServerId() != "" || b.planned[unitOf(m)] ||
			slices.ContainsFunc(rulesOf(m), func(key string) bool { return b.planned[key] }) {
			continue
		}
		hope := b.upperBound(here, b.ofMachine(m, from)) + b.remoteFraction(m, from)*localityWorth
		rule := b.violatedRule(m)
		if rule != "" {
			hope += violationBonus
		}
		found = append(found, moveCandidate{hope, func() (Move, bool) { return b.bestMachineMove(m, from, rule) }})
	}
	return found
}

// unitOf returns a key that groups machines, so that only one machine per key moves at a time. For
// an app instance the key is the app's ID, because the app might tolerate only one unavailable
// instance. For any other machine the key is the machine's ID.
func unitOf(m *catalogv1.Machine) string {
	return cmp.Or(m.GetInstanceOf().GetAppId(), m.GetMeta().GetId())
}

// bestMachineMove returns the best move for one machine. It considers three targets: the server
// that placement would choose, which is near the machine's volumes; the least allocated server; and
// the least loaded server. The rule argument names the placement rule that the machine violates, if
// any (see violatedRule).
func (b *balance) bestMachineMove(m *catalogv1.Machine, from, rule string) (best Move, ok bool) {
	if b.Stays != nil && b.Stays(m) != "" {
		return best, false
	}
	barred := b.blockedTargets(from)
	defer b.ledger.Exclude(barred)()
	near := workload.ElsewhereDemand(b.st, m)
	begun := near.First // This server is preparing the images for an earlier choice, which stands while it is worthwhile.
	near.First, near.Prepared = "", ""
	even := near
	even.IgnoreLocality = true
	demands := []placement.Demand{near, even}
	if b.usageOf(m) != nil {
		even.First = b.idlest(m, from, barred)
		demands = append(demands, even)
	}
	if even.First = begun; begun != "" {
		demands = slices.Insert(demands, 0, even)
	}
	for _, d := range demands {
		if ok && best.To == begun {
			break
		}
		b.spent += len(b.loads)
		to, err := b.ledger.Place(d)
		if err != nil {
			return best, ok // the remaining placement attempts would fail too
		}
		if to == best.To || b.ledger.RanksWorse(d, to, cmp.Or(best.To, from)) {
			continue
		}
		move := Move{Machine: m, From: from, To: to, Worth: b.worthOfMachine(m, from, to), Bytes: m.GetSpec().GetMemoryBytes()}
		if rule != "" && b.ledger.RanksWorse(d, from, to) && b.convergence(m, from, to) > 0 {
			move.FixesRule = rule
		}
		if (move.FixesRule != "" || move.Worth >= MinWorth) && (!ok || move.better(best)) {
			best, ok = move, true
		}
	}
	return best, ok
}

func (b *balance) worthOfMachine(m *catalogv1.Machine, from, to string) float64 {
	leaves, comes := b.ofMachine(m, from), b.ofMachine(m, to)
	g, size := gain(b.recount(from), b.recount(to), leaves, comes)
	if !record.IsContainer(m) { // an instance is restarted, so its write rate is irrelevant
		size /= max(b.convergence(m, from, to), 1e-9)
	}
	return (g + localityWorth*(b.remoteFraction(m, from)*leaves.sum()-b.remoteFraction(m, to)*comes.sum())) / max(size, 1e-9)
}

// remoteFraction returns the fraction, from 0 to 1, of a machine's volume bytes that have no
// in-sync replica on the server.
func (b *balance) remoteFraction(m *catalogv1.Machine, serverID string) float64 {
	all := b.volumeBytes(m)
	if all == 0 {
		return 0
	}
	var here uint64
	for _, id := range m.GetSpec().GetVolumeIds() {
		v := b.st.Volumes.Get(id)
		for _, r := range v.GetReplicas() {
			if r.GetServerId() == serverID && record.InSync(r) && !r.GetMoving() {
				here += v.GetSizeBytes()
			}
		}
	}
	return 1 - float64(here)/float64(all)
}

func (b *balance) volumeBytes(m *catalogv1.Machine) (sum uint64) {
	for _, id := range m.GetSpec().GetVolumeIds() {
		sum += b.st.Volumes.Get(id).GetSizeBytes()
	}
	return sum
}

func (b *balance) applyMachineMove(m Move) {
	b.add(m.From, b.ofMachine(m.Machine, m.From), -1)
	b.add(m.To, b.ofMachine(m.Machine, m.To), 1)
	next := proto.CloneOf(m.Machine)
	next.Assignment.ServerId = m.To
	next.Status.ServerId = m.To
	b.ledger.PutMachine(next)
}
