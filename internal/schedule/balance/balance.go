package balance

import (
	"cmp"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

const (
	// MinWorth is the minimum benefit that justifies a move, as a fraction of a server's capacity.
	// A move is made only if the source server's utilization before the move exceeds the target
	// server's utilization after the move by more than MinWorth. See the package comment for how a
	// move's benefit (Move.Worth) is computed.
	MinWorth = 0.05
	// localityWorth is the bonus added to a move's score (Move.Worth) if the move puts a machine on
	// the same server as its volumes.
	localityWorth = 0.1
)

// Move is a proposed move of a machine, a volume replica or an image copy. The fields for the other
// kinds are nil.
type Move struct {
	Machine *catalogv1.Machine
	Volume  *catalogv1.Volume
	Replica *argonv1.Replica
	Image   *catalogv1.Image
	// From and To are server IDs.
	From, To string
	// Worth is the move's benefit relative to its size; see the package comment. Bytes is the
	// amount of data to copy.
	Worth float64
	Bytes uint64
	// FixesRule names the placement rule whose violation the move fixes: "zones" (zone spread),
	// "anti-affinity" or "affinity". Such a move is made even if it does not improve the
	// balance. FixesRule is empty for other moves.
	FixesRule string
	// Effect is unset for a move that fixes a rule or is in progress.
	Effect Effect
}

// better reports whether m should be preferred to another move.
func (m Move) better(than Move) bool {
	if fixesRule := m.FixesRule != ""; fixesRule != (than.FixesRule != "") {
		return fixesRule
	}
	return m.Worth > than.Worth
}

// Options controls which moves are considered.
type Options struct {
	// MaxMoves is the maximum number of moves to find.
	MaxMoves int
	// Limits caps the number of concurrent moves, counting both new moves and those in progress. If
	// it is set, the search moves each object at most once.
	Limits
	// Throttled lists the servers that have exceeded the rebalancing rate limit and must not be the
	// target of a move now. See Pace.
	Throttled []string
	// Stays returns a one-line reason why a machine cannot move now, or an empty string if it can.
	// If Stays is nil, all machines can move.
	Stays func(*catalogv1.Machine) string
	// Replicas includes replicas and image copies in the search.
	Replicas bool
}

// Find returns moves in the order in which they should be made, starting with the best move for the
// most loaded server. It updates the ledger as if they had been made. It returns no moves if none
// would improve the balance.
func Find(l *placement.Ledger, o Options) []Move {
	moves, _ := Forecast(l, o.MaxMoves, o)
	return moves[0]
}

// Forecast runs one round of Find for each of the given Options. Each Options value allows more
// workloads to move than the previous one. Each round assumes that the moves of earlier rounds were
// made, so it cannot replace those moves. The scores result holds the cluster's imbalance (see
// Score) after each round.
func Forecast(l *placement.Ledger, most int, rounds ...Options) (found [][]Move, scores []float64) {
	b := newBalance(l, Options{})
	for _, o := range rounds {
		b.Options, b.spent = o, 0
		b.MaxMoves = most
		moves, _ := b.search(&Search{}, previewEffort/len(rounds))
		found, scores, most = append(found, moves), append(scores, Score(b.loads)), most-len(moves)
	}
	return found, scores
}

// balance holds the state of a search for moves.
type balance struct {
	Options
	ledger *placement.Ledger
	st     *catalog.State
	// loads holds each server's load by index, assuming that all moves in progress have completed.
	loads     []placement.Load
	indexByID map[string]int
	// recounted marks the servers whose utilization has been recomputed from their currently
	// assigned machines; see recount.
	recounted []bool
	// The work field caches the number of CPUs that each machine keeps busy (workOf). The usage
	// field caches each machine's measured usage (usageOf).
	work    map[string]float64
	usage   map[string]*argonv1.WorkloadUsage
	traffic *Traffic
	// barred caches, for each source zone, the indexes of the servers that cannot be the target of
	// a move from that zone now.
	barred map[string][]int
	// planned holds the keys of the objects that must not move again in this search. Once a move is
	// found for an object, the object's ID is added; for an app instance, the app's ID is added
	// instead. The set also holds the affinity and anti-affinity keys of migrating machines,
	// because the ledger does not show their new locations yet.
	planned map[string]bool
	// zones caches the result of openZones.
	zones []string
	// spent is the search effort used so far.
	spent int
	// lowest is the lowest utilization of each resource among all servers.
	lowest share
}

// share holds, for each kind of resource, a fraction of a server's capacity.
type share [kinds]float64

func (s share) sum() (all float64) {
	for _, x := range s {
		all += x
	}
	return all
}

const (
	cpus = iota
	busy
	memory
	resident
	network
	disk
	promised
	kinds
)

func newBalance(l *placement.Ledger, o Options) *balance {
	loads := l.Loads()
	b := &balance{
		Options: o, ledger: l, st: l.State(), loads: loads, indexByID: make(map[string]int, len(loads)),
		recounted: make([]bool, len(loads)),
		work:      map[string]float64{}, usage: map[string]*argonv1.WorkloadUsage{},
		traffic: NewTraffic(l.State()), barred: map[string][]int{}, planned: map[string]bool{},
	}
	for i := range b.loads {
		b.indexByID[b.loads[i].Server.GetMeta().GetId()] = i
	}
	b.applyPendingMoves()
	return b
}

// applyPendingMoves subtracts moves in progress from their source servers, because the ledger
// counts them at both source and target.
func (b *balance) applyPendingMoves() {
	for _, m := range InFlight(b.st) {
		b.traffic.Add(m)
		switch {
		case m.Machine != nil:
			b.add(m.From, b.ofMachine(m.Machine, m.From), -1)
			comes := b.ofMachine(m.Machine, m.To)
			// The ledger already counts these allocations at the target. Add only the usage, which cannot be
			// measured there yet.
			comes[cpus], comes[memory] = 0, 0
			b.add(m.To, comes, 1)
			for _, key := range rulesOf(m.Machine) {
				b.planned[key] = true
			}
		case m.Volume != nil:
			b.add(m.From, b.ofReplica(m.Volume, m.Replica, m.From), -1)
		case m.Image != nil:
			b.add(m.From, b.ofImage(m.Image, m.From), -1)
		}
	}
}

func (b *balance) add(serverID string, s share, sign float64) {
	i, known := b.indexByID[serverID]
	if !known {
		return
	}
	l := &b.loads[i]
	l.CPUs += sign * s[cpus]
	l.Busy += sign * s[busy]
	l.Memory += sign * s[memory]
	l.Resident += sign * s[resident]
	l.Network += sign * s[network]
	l.Disk += sign * s[disk]
	l.Promised += sign * s[promised]
}

func sharesOf(l *placement.Load) share {
	return share{l.CPUs, l.Busy, l.Memory, l.Resident, l.Network, l.Disk, l.Promised}
}

// workOf returns the number of CPUs that a machine keeps busy. If the machine has not been measured
// yet, workOf estimates the number by dividing the server's load among its machines in proportion
// to their vCPUs.
func (b *balance) workOf(m *catalogv1.Machine) float64 {
	id := m.GetMeta().GetId()
	if w, known := b.work[id]; known {
		return w
	}
	i, known := b.indexByID[m.GetAssignment().GetServerId()]
	if !known {
		return 0
	}
	if w := b.usageOf(m); w != nil {
		return float64(w.GetCpuPercent()) / 100
	}
	l := &b.loads[i]
	given := 0.0
	if one, _ := b.ledger.ShareOf(placement.Need{CPUs: 1}, l.Server.GetMeta().GetId()); one > 0 {
		given = l.CPUs / one
	}
	b.work[id] = l.Busy * float64(l.Server.GetCapacity().GetCpus()) * float64(m.GetSpec().GetCpus()) / max(given, 1)
	return b.work[id]
}

// ofMachine returns the fraction of each of a server's resources that a machine uses. ofReplica
// does the same for a replica.
func (b *balance) ofMachine(m *catalogv1.Machine, serverID string) (s share) {
	s[cpus], s[memory] = b.ledger.ShareOf(placement.NeedOf(m), serverID)
	server := b.st.Servers.Get(serverID)
	s[busy] = b.workOf(m) / float64(max(1, server.GetCapacity().GetCpus()))
	s[resident], s[network] = placement.UsedOf(b.st, server, b.usageOf(m))
	return s
}

func (b *balance) ofReplica(v *catalogv1.Volume, r *argonv1.Replica, serverID string) (s share) {
	have := float64(max(1, b.st.Servers.Get(serverID).GetCapacity().GetDiskBytes()))
	s[disk], s[promised] = float64(bytesOf(b.st, v, r))/have, float64(v.GetSizeBytes())/have
	return s
}

// bytesOf returns a replica's measured usage, or an estimate.
func bytesOf(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica) uint64 {
	if u := placement.ReplicaUsage(st, v, r); u != nil {
		return u.GetUsedBytes()
	}
	return placement.CopyBytes(st, v)
}

// gain returns how much a move between two servers improves the balance: half the reduction in the
// sum of their squared utilizations. The second result is the size of the move, as a fraction of a
// server's capacity.
func gain(from, to, leaves, comes share) (gain, size float64) {
	for k := range kinds {
		gain += (from[k]*from[k] - (from[k]-leaves[k])*(from[k]-leaves[k]) + to[k]*to[k] - (to[k]+comes[k])*(to[k]+comes[k])) / 2
		size += (leaves[k] + comes[k]) / 2
	}
	return gain, size
}

// upperBound returns the highest score (Move.Worth) that a move could have, by assuming a target
// with the lowest utilization of every resource. It can therefore be computed without choosing a
// target.
func (b *balance) upperBound(from, leaves share) float64 {
	g, size := gain(from, b.lowest, leaves, leaves)
	return g / max(size, 1e-9)
}

// applyMove updates the search state as if the move had been made.
func (b *balance) applyMove(m Move) {
	b.traffic.Add(m)
	clear(b.barred)
	if b.Limits != (Limits{}) {
		// The ledger is about to hold a simulated record for this object. Do not plan another move
		// based on that record.
		b.planned[cmp.Or(unitOf(m.Machine), m.Volume.GetMeta().GetId(), m.Image.GetMeta().GetId())] = true
	}
	switch {
	case m.Machine != nil:
		b.applyMachineMove(m)
	case m.Volume != nil:
		b.applyReplicaMove(m)
	case m.Image != nil:
		b.applyImageMove(m)
	}
}
