package balance

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/placement"
)

const (
	// Least is what a move has to be worth, in parts of a server: the one that it leaves is
	// fuller by more than that than the other one is afterwards.
	Least = 0.05
	// distance is what it is worth that a machine is where its volumes are.
	distance = 0.1
)

// Move is what would be better elsewhere: a machine, a replica of a volume, or a copy of an image. The
// others are nil.
type Move struct {
	Machine *argonv1.Machine
	Volume  *argonv1.Volume
	Replica *argonv1.Replica
	Image   *argonv1.Image
	// From and To are servers' ids.
	From, To string
	// Worth is as the package's comment says, Bytes what is to be copied.
	Worth float64
	Bytes uint64
	// Mends is the rule for places that it is made for, whatever it gains: "zones", "apart" or "together".
	Mends string
}

// better reports whether a move is to be made rather than another.
func (m Move) better(than Move) bool {
	if mends := m.Mends != ""; mends != (than.Mends != "") {
		return mends
	}
	return m.Worth > than.Worth
}

// Options say what may be moved.
type Options struct {
	// Most is how many moves are looked for.
	Most int
	// Limits are for moves that begin together; what is on its way counts. With them, nothing is moved
	// twice.
	Limits
	// Resting are the servers that nothing is to go to now: see Pace.
	Resting []string
	// Stays says in one line why a machine does not move now; empty: it may. nil: all may.
	Stays func(*argonv1.Machine) string
	// Replicas: they are looked at, too, and copies of images.
	Replicas bool
}

// Find finds moves, the best for the fullest server first; each is meant to be made after
// those before it. The ledger is as if they had been, then. None is found if there is
// nothing to be gained.
func Find(l *placement.Ledger, o Options) []Move {
	moves, _ := Forecast(l, o.Most, o)
	return moves[0]
}

// Forecast is Find in rounds, each with less that stays: what a round finds is meant to be made after
// those before it. So a move that won't be made takes no other one's place. scores are those after each.
func Forecast(l *placement.Ledger, most int, rounds ...Options) (found [][]Move, scores []float64) {
	b := newBalance(l, Options{})
	for _, o := range rounds {
		b.Options, b.spent = o, 0
		b.Most = most
		moves, _ := b.search(&Search{}, previewEffort/len(rounds))
		found, scores, most = append(found, moves), append(scores, Score(b.loads)), most-len(moves)
	}
	return found, scores
}

// balance is what is known while moves are looked for.
type balance struct {
	Options
	ledger *placement.Ledger
	st     *catalog.State
	// loads are by the servers' places, as they are once all that is on its way has
	// arrived.
	loads []placement.Load
	place map[string]int
	// recounted are the servers that recount has seen.
	recounted []bool
	// work and usage are those of machines, see workOf and usageOf.
	work    map[string]float64
	usage   map[string]*argonv1.WorkloadUsage
	traffic *Traffic
	// barred has, by the zone that something comes from, the places of servers that it can't go to now.
	barred map[string][]int
	// begun are the things that a move was found for, and the programs of those that are copies.
	// So are the rules of machines that migrate: where those will be is not in the ledger yet.
	begun map[string]bool
	// zones are those of openZones.
	zones []string
	// spent is the effort so far.
	spent int
	// lowest is the least share of each kind that a server has.
	lowest share
}

// share is which part of a server something takes, by what of it.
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
		Options: o, ledger: l, st: l.State(), loads: loads, place: make(map[string]int, len(loads)), recounted: make([]bool, len(loads)),
		work: map[string]float64{}, usage: map[string]*argonv1.WorkloadUsage{},
		traffic: NewTraffic(l.State()), barred: map[string][]int{}, begun: map[string]bool{},
	}
	for i := range b.loads {
		b.place[b.loads[i].Server.GetMeta().GetId()] = i
	}
	b.arrive()
	return b
}

// arrive takes what is on its way off the servers that it leaves: it counts there and where
// it goes to.
func (b *balance) arrive() {
	for _, m := range UnderWay(b.st) {
		b.traffic.Add(m)
		switch {
		case m.Machine != nil:
			b.add(m.From, b.ofMachine(m.Machine, m.From), -1)
			comes := b.ofMachine(m.Machine, m.To)
			comes[cpus], comes[memory] = 0, 0 // set aside already; what it uses can't be measured there yet
			b.add(m.To, comes, 1)
			for _, key := range rulesOf(m.Machine) {
				b.begun[key] = true
			}
		case m.Volume != nil:
			b.add(m.From, b.ofReplica(m.Volume, m.Replica, m.From), -1)
		case m.Image != nil:
			b.add(m.From, b.ofImage(m.Image, m.From), -1)
		}
	}
}

func (b *balance) add(serverID string, s share, sign float64) {
	i, known := b.place[serverID]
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

// workOf is how many processors a machine keeps busy. Where that isn't measured yet, it is its part,
// by virtual ones, of what its server does.
func (b *balance) workOf(m *argonv1.Machine) float64 {
	id := m.GetMeta().GetId()
	if w, known := b.work[id]; known {
		return w
	}
	i, known := b.place[m.GetAssignment().GetServerId()]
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

// ofMachine is what a machine takes of a server, and ofReplica what a replica does.
func (b *balance) ofMachine(m *argonv1.Machine, serverID string) (s share) {
	s[cpus], s[memory] = b.ledger.ShareOf(placement.NeedOf(m), serverID)
	server := b.st.Servers.Get(serverID)
	s[busy] = b.workOf(m) / float64(max(1, server.GetCapacity().GetCpus()))
	s[resident], s[network] = placement.UsedOf(b.st, server, b.usageOf(m))
	return s
}

func (b *balance) ofReplica(v *argonv1.Volume, r *argonv1.Replica, serverID string) (s share) {
	have := float64(max(1, b.st.Servers.Get(serverID).GetCapacity().GetDiskBytes()))
	s[disk], s[promised] = float64(bytesOf(b.st, v, r))/have, float64(v.GetSizeBytes())/have
	return s
}

// bytesOf is what a replica takes, as far as that is known.
func bytesOf(st *catalog.State, v *argonv1.Volume, r *argonv1.Replica) uint64 {
	if u := placement.ReplicaUsage(st, v, r); u != nil {
		return u.GetUsedBytes()
	}
	return placement.CopyBytes(st, v)
}

// gain is by how much less the sum of the squares of two servers' shares is, halved, when
// something goes from one to the other; size is how much of a server that is.
func gain(from, to, leaves, comes share) (gain, size float64) {
	for k := range kinds {
		gain += (from[k]*from[k] - (from[k]-leaves[k])*(from[k]-leaves[k]) + to[k]*to[k] - (to[k]+comes[k])*(to[k]+comes[k])) / 2
		size += (leaves[k] + comes[k]) / 2
	}
	return gain, size
}

// hope is what a move would be worth to a server that is the emptiest in everything. It takes no
// choice of a server to know that.
func (b *balance) hope(from, leaves share) float64 {
	g, size := gain(from, b.lowest, leaves, leaves)
	return g / max(size, 1e-9)
}

// carry takes a move for made.
func (b *balance) carry(m Move) {
	b.traffic.Add(m)
	clear(b.barred)
	if b.Limits != (Limits{}) {
		// The ledger is about to have a record that is not true yet: no order may be made of that.
		b.begun[cmp.Or(unitOf(m.Machine), m.Volume.GetMeta().GetId(), m.Image.GetMeta().GetId())] = true
	}
	switch {
	case m.Machine != nil:
		b.carryMachine(m)
	case m.Volume != nil:
		b.carryReplica(m)
	case m.Image != nil:
		b.carryImage(m)
	}
}
