package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Demand is what a workload asks of the server that is to run it.
type Demand struct {
	Need
	// KVM: it can't be emulated. TPM: it has one.
	KVM, TPM bool
	// Trusted excludes confined servers. A bus needs it, because it can read every NATS account.
	Trusted bool
	// Started is what its guest is made of already, and has to find again; nil: there is none yet.
	Started *argonv1.Hardware
	// Level is that of the processors which its guest is to find if it boots on KVM; unspecified: any.
	Level argonv1.CpuLevel
	// App is the id of the program that it is a copy of. Copies are spread over
	// servers, and over zones first. So are machines that are Apart, and others are Together.
	App, Apart, Together string
	// Networks: it is in one. LANs are those of them that are outside.
	Networks bool
	LANs     []*argonv1.Bridged
	// Outside are the bridges by which others find it. Servers that have them are preferred.
	Outside []string
	// Volumes are the ids of its volumes. The more of them a server has in sync, the
	// better; a local one can be had on its own server only.
	Volumes []string
	// Even: how near it is to its volumes does not count, only how full servers are.
	Even bool
	// Zone, or one within it, and Labels are those that the server must have; empty: any.
	Zone   string
	Labels map[string]string
	// On is the only server that will do, First the one that is taken if it has room;
	// empty: any.
	On, First string
	// Not are servers that won't do, such as those that run what it must be apart from.
	Not []string
	// At is the server that it is assigned to now, and Held what that has set aside for it:
	// as good as free.
	At   string
	Held Need
}

// ErrNoKVM: no server that could be chosen has KVM.
var ErrNoKVM = errors.New("no server that is alive has KVM")

// Place chooses the server that a workload should run on: one that holds its lease, is no
// witness and not drained, has its memory and CPUs free, and whatever else the demand
// names. Among those it takes First; then it prefers one where others find the workload
// (Outside); then the one furthest from other copies of its program, and with the fewest
// of them; then the one with those that it is to be with; then the one with most of the volumes in sync on its own disk, so that reads stay
// local; then the least loaded; then the first that joined. The error says in one line what
// did not fit.
func Place(st *catalog.State, d Demand) (serverID string, err error) {
	return NewLedger(st).Place(d)
}

// Place is the function of that name for who places several things.
func (l *Ledger) Place(d Demand) (serverID string, err error) {
	all := l.candidates()
	must, only, err := d.conditions(l.st)
	if err != nil {
		return "", err
	}
	if only != "" {
		i := l.at(only)
		all = all[max(i, 0) : i+1]
	}
	kind, plain := d.plain(only, must)
	if err := l.refused[kind]; plain && err != nil && !Runs(l.st, d.At) {
		return "", err
	}
	take := l.chooser(&d)
	defer l.without(take)()
	if i := l.at(d.First); i >= 0 && only == "" && take.fits(&l.all[i], must) {
		return d.First, nil
	}
	if take.alike == nil && take.company == nil && len(d.Outside) == 0 { // then nothing counts more than its volumes
		var near []candidate
		for _, n := range take.near {
			if n.place >= 0 && (only == "" || only == l.all[n.place].id()) {
				near = append(near, l.all[n.place])
			}
		}
		if best := take.best(near, must); best != nil {
			return best.id(), nil
		}
	}
	if best := take.best(all, must); best != nil {
		return best.id(), nil
	}
	err = take.whyNone(all, must)
	if plain {
		l.refused[kind] = err
	}
	return "", err
}

// best is the best of some servers; nil if none will do.
func (t *chooser) best(of []candidate, must []condition) (best *candidate) {
	var r, least rank
	for i := range of {
		c := &of[i]
		if !t.fits(c, must) {
			continue
		}
		t.rank(c, &r)
		if best == nil || r.less(&least) {
			best, least = c, r
		}
	}
	return best
}

// chooser compares servers for one workload.
type chooser struct {
	*Demand
	overcommit uint32
	// memory is what the workload takes of a server that emulates, and of one with KVM.
	memory [2]uint64
	// at is the place among the candidates of the server that has it now, near are those of
	// servers with some of its volumes in sync, and not those of servers that won't do.
	at   int
	near []nearby
	not  []int
	// alike are those that it is to lie apart from, company those that it is to be with.
	alike, company *alike
}

type nearby struct {
	place int
	bytes uint64
}

func (l *Ledger) chooser(d *Demand) *chooser {
	c := &chooser{
		Demand: d, overcommit: record.CPUOvercommit(l.st.Cluster.GetSettings()),
		memory: [2]uint64{d.MemoryBytes + d.EmulatedBytes, d.MemoryBytes + d.OverheadBytes},
		at:     l.at(d.At),
	}
	if !d.Even {
		c.near = l.near(d.Volumes)
	}
	for _, id := range d.Not {
		c.not = append(c.not, l.at(id))
	}
	if d.On == "" {
		c.alike, c.company = l.alikeTo(cmp.Or(d.App, apart(d.Apart))), l.alikeTo(together(d.Together))
	}
	return c
}

// free is what a server has for the workload: what it holds of it already, too.
func (t *chooser) free(c *candidate) (cpus uint32, memory uint64) {
	if t.at == int(c.place) {
		return c.cpus + t.Held.CPUs, c.memory + t.Held.MemoryOn(c.server)
	}
	return c.cpus, c.memory
}

func (t *chooser) takes(c *candidate) uint64 {
	if c.kvm {
		return t.memory[1]
	}
	return t.memory[0]
}

// fits reports whether a server may have the workload, and has room.
func (t *chooser) fits(c *candidate, must []condition) bool {
	cpus, memory := t.free(c)
	return memory >= t.takes(c) && cpus >= t.CPUs && t.suits(c, must)
}

// suits reports whether a server may have the workload, if there is room.
func (t *chooser) suits(c *candidate, must []condition) bool {
	return c.runs && !slices.Contains(t.not, int(c.place)) && !slices.ContainsFunc(must, func(m condition) bool { return !m.holds(c) })
}

// rank is how good a server is. Less is better, and what comes first counts first.
type rank struct {
	// lacks is how many of the bridges by which others find the workload it has not.
	lacks int
	// crowding and beside are how many others there are near it, and on it.
	crowding uint64
	beside   int32
	// company is how many there are that it is to be with.
	company int32
	// near is how much of its volumes is there, and load how full the server would be.
	near uint64
	load float64
}

func (r *rank) less(o *rank) bool {
	switch {
	case r.lacks != o.lacks:
		return r.lacks < o.lacks
	case r.crowding != o.crowding:
		return r.crowding < o.crowding
	case r.beside != o.beside:
		return r.beside < o.beside
	case r.company != o.company:
		return r.company > o.company
	case r.near != o.near:
		return r.near > o.near
	}
	return r.load < o.load
}

func (t *chooser) rank(c *candidate, r *rank) {
	r.load = t.load(c)
	if len(t.Outside) > 0 {
		r.lacks = lacks(c.server, t.Outside)
	}
	if t.alike != nil {
		r.crowding, r.beside = t.alike.crowding(c.zone), t.alike.on[c.place]
	}
	if t.company != nil {
		r.company = t.company.on[c.place]
	}
	if len(t.near) > 0 {
		r.near = 0
		for i := range t.near {
			if t.near[i].place == int(c.place) {
				r.near = t.near[i].bytes
			}
		}
	}
}

// load is how full a server would be with the workload on it, by the scarcer of memory and
// CPUs.
func (t *chooser) load(c *candidate) float64 {
	cpus, memory := float64(t.CPUs), float64(t.takes(c))
	if t.at == int(c.place) {
		cpus -= float64(t.Held.CPUs)
		memory -= float64(t.Held.MemoryOn(c.server))
	}
	return max(c.ram+memory*c.perByte, c.running+cpus*c.perCPU)
}

// whyNone says why no server can have a workload: what the first condition is that none of
// those left meets, or how much too little room there is.
func (t *chooser) whyNone(all []candidate, must []condition) error {
	var left []*candidate
	for i := range all {
		if c := &all[i]; c.runs && !slices.Contains(t.not, int(c.place)) {
			left = append(left, c)
		}
	}
	for _, m := range must {
		left = slices.DeleteFunc(left, func(c *candidate) bool { return !m.holds(c) })
		if len(left) == 0 {
			return m.none
		}
	}
	if len(left) == 0 {
		return errors.New("no server that may run machines is alive")
	}
	return t.tooBig(left)
}

// lacks is how many of some bridges a server has not.
func lacks(s *argonv1.Server, bridges []string) (n int) {
	for _, bridge := range bridges {
		if !slices.Contains(s.GetBridges(), bridge) {
			n++
		}
	}
	return n
}

// Reach says in one line why a server can't have all of some volumes, as one of them is
// local to another; nil if it can.
func Reach(st *catalog.State, volumeIDs []string, serverID string) error {
	v, err := tied(st, volumeIDs)
	if err != nil || v == nil || driver.Home(v) == serverID {
		return err
	}
	return tiedTo(st, v)
}

// tied is the local volume that ties who uses some volumes to a server; nil if there is
// none. The error names two that lie apart.
func tied(st *catalog.State, volumeIDs []string) (*argonv1.Volume, error) {
	var to *argonv1.Volume
	for _, id := range volumeIDs {
		v := st.Volumes.Get(id)
		switch home := driver.Home(v); {
		case home == "" || home == driver.Home(to):
		case to != nil:
			return nil, fmt.Errorf("its local volumes %s and %s lie on different servers", to.GetMeta().GetName(), v.GetMeta().GetName())
		default:
			to = v
		}
	}
	return to, nil
}

func tiedTo(st *catalog.State, v *argonv1.Volume) error {
	home := driver.Home(v)
	return fmt.Errorf("its disk %s is local to server %s", v.GetMeta().GetName(), cmp.Or(st.Servers.Get(home).GetMeta().GetName(), home))
}

// near says how much of some volumes each server has in sync.
func (l *Ledger) near(volumeIDs []string) (list []nearby) {
	for _, id := range volumeIDs {
		v := l.st.Volumes.Get(id)
		for _, r := range v.GetReplicas() {
			if !record.InSync(r) {
				continue
			}
			place := l.at(r.GetServerId())
			i := slices.IndexFunc(list, func(n nearby) bool { return n.place == place })
			if i < 0 {
				i, list = len(list), append(list, nearby{place: place})
			}
			list[i].bytes += v.GetSizeBytes()
		}
	}
	return list
}

// tooBig says why no server has room for a workload.
func (t *chooser) tooBig(all []*candidate) error {
	most := func(free func(*candidate) uint64) *candidate {
		return slices.MaxFunc(all, func(a, b *candidate) int { return cmp.Or(cmp.Compare(free(a), free(b)), byName(b, a)) })
	}
	memory := func(c *candidate) uint64 { _, m := t.free(c); return m }
	cpus := func(c *candidate) uint64 { n, _ := t.free(c); return uint64(n) }
	roomy, quick := most(memory), most(cpus)
	switch {
	case memory(roomy) < t.takes(roomy):
		return fmt.Errorf("no server has %s of memory free, its %s and what running it takes; the most is %s on server %s",
			humanize.IBytes(t.takes(roomy)), humanize.IBytes(t.MemoryBytes), humanize.IBytes(memory(roomy)), roomy.name())
	case cpus(quick) < uint64(t.CPUs):
		return fmt.Errorf("no server has %d CPUs free; the most is %d on server %s (each CPU is promised to %d at most)",
			t.CPUs, cpus(quick), quick.name(), t.overcommit)
	}
	return fmt.Errorf("no server has both %s of memory and %d CPUs free", humanize.IBytes(t.MemoryBytes), t.CPUs)
}
