package placement

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Ledger knows what each server has left while several things are placed one after
// the other. It looks at each server once, and again only after a change that concerns
// it. Not safe for concurrent use.
//
// It changes the state that it was made with, which must be its maker's own. Whatever
// takes room on a server has to be changed through it; servers and leases must stay as
// they were until Follow.
type Ledger struct {
	st *catalog.State
	// all are the servers, by id; nil: nobody has asked yet.
	all   []candidate
	zones *zones
	// touched are the servers to be looked at again, put those whose things were
	// changed since the state was taken over.
	touched, put map[string]part
	// alike has those counted that are spread over servers, by what they are alike in.
	alike map[string]*alike
	// refused are the demands that nobody had room for, until somebody has more.
	refused map[refusal]error
}

// part is what of a server's account is to be made anew.
type part uint8

const (
	running part = 1 << iota // CPUs and memory
	keeping                  // the disk
)

// NewLedger begins with a state.
func NewLedger(st *catalog.State) *Ledger {
	return &Ledger{st: st, zones: &zones{}, touched: map[string]part{}, put: map[string]part{}, alike: map[string]*alike{}, refused: map[refusal]error{}}
}

// State is the state that the ledger is about, with what was changed through it.
func (l *Ledger) State() *catalog.State { return l.st }

// Follow goes on with a newer state. changed are the servers that differ in it, or that
// something changed on, from the state of the last Follow; what was changed through the
// ledger since then is forgotten.
func (l *Ledger) Follow(st *catalog.State, changed iter.Seq[string]) {
	l.st = st
	for id := range changed {
		l.touched[id] = running | keeping
	}
	for id, p := range l.put {
		l.touched[id] |= p
	}
	clear(l.put)
	clear(l.alike)
	clear(l.refused)
}

// Fork is a ledger of its own that begins with what this one has, for who wants to see
// what would be. Both must be used by one goroutine.
func (l *Ledger) Fork() *Ledger {
	fork := l.ForkTo(l.st)
	fork.zones = l.zones
	return fork
}

// ForkTo is one for another state that is much the same: what servers have left is taken over.
// It may be used by another goroutine.
func (l *Ledger) ForkTo(st *catalog.State) *Ledger {
	return &Ledger{
		st: st.Clone(), all: slices.Clone(l.all), zones: l.zones.clone(),
		touched: maps.Clone(l.touched), put: maps.Clone(l.put), alike: map[string]*alike{}, refused: map[refusal]error{},
	}
}

func (l *Ledger) touch(serverID string, p part) {
	if serverID != "" {
		l.touched[serverID] |= p
		l.put[serverID] |= p
	}
}

// PutMachine replaces a machine, or adds it.
func (l *Ledger) PutMachine(m *argonv1.Machine) {
	l.takeOut(l.st.Machines.Get(m.GetMeta().GetId()))
	l.touchMachine(m)
	l.count(m, 1)
	l.st.Machines.Put(m.GetMeta().GetId(), m)
}

// DeleteMachine takes one out.
func (l *Ledger) DeleteMachine(m *argonv1.Machine) {
	l.takeOut(l.st.Machines.Get(m.GetMeta().GetId()))
	l.st.Machines.Delete(m.GetMeta().GetId())
}

func (l *Ledger) takeOut(m *argonv1.Machine) {
	if m.GetAssignment().GetServerId() != "" {
		clear(l.refused)
	}
	l.touchMachine(m)
	l.count(m, -1)
}

func (l *Ledger) touchMachine(m *argonv1.Machine) {
	l.touch(m.GetAssignment().GetServerId(), running)
	l.touch(m.GetAssignment().GetMigration().GetToServerId(), running)
}

// PutVolume replaces a volume, or adds it.
func (l *Ledger) PutVolume(v *argonv1.Volume) {
	l.touchVolume(l.st.Volumes.Get(v.GetMeta().GetId()))
	l.touchVolume(v)
	l.st.Volumes.Put(v.GetMeta().GetId(), v)
}

// DeleteVolume takes one out.
func (l *Ledger) DeleteVolume(v *argonv1.Volume) {
	l.touchVolume(v)
	l.st.Volumes.Delete(v.GetMeta().GetId())
}

func (l *Ledger) touchVolume(v *argonv1.Volume) {
	for _, r := range v.GetReplicas() {
		l.touch(r.GetServerId(), keeping)
	}
}

// PutImage replaces an image, or adds it.
func (l *Ledger) PutImage(i *argonv1.Image) {
	l.touchImage(l.st.Images.Get(i.GetMeta().GetId()))
	l.touchImage(i)
	l.st.Images.Put(i.GetMeta().GetId(), i)
}

// DeleteImage takes one out.
func (l *Ledger) DeleteImage(i *argonv1.Image) {
	l.touchImage(i)
	l.st.Images.Delete(i.GetMeta().GetId())
}

func (l *Ledger) touchImage(i *argonv1.Image) {
	for _, c := range i.GetCopies() {
		l.touch(c.GetServerId(), keeping)
	}
}

// candidate is a server with what every choice looks at. A choice goes through all
// servers, so this lies side by side in memory: to follow pointers into the records would
// be most of what it takes.
type candidate struct {
	server *argonv1.Server
	// runs and keeps: it may be given workloads, and replicas.
	runs, keeps         bool
	kvm, networks, apps bool
	// place is the candidate's among all, zone its zone's number.
	place, zone int32
	// What it has free.
	cpus         uint32
	memory, disk uint64
	// coming is what is on its way to its disks, in bytes.
	coming uint64
	// perCPU and perByte are the part of the server that one CPU, as promised, and one
	// byte of memory are.
	perCPU, perByte float64
	// running and ram are the parts of its CPUs and its memory that are given away, full is
	// that of its disk that something lies on, or is about to, and promised what that may
	// grow to. All may be more than the whole.
	running, ram, full, promised float64
}

func (c *candidate) id() string   { return c.server.GetMeta().GetId() }
func (c *candidate) name() string { return c.server.GetMeta().GetName() }

// candidates lists all servers, by id. It is the ledger's own, and true until something
// is put into it.
func (l *Ledger) candidates() []candidate {
	if l.all == nil {
		l.all = make([]candidate, 0, l.st.Servers.Len())
		for id := range l.st.Servers.All() { // in the order of their ids
			l.all = append(l.all, candidate{})
			l.account(&l.all[len(l.all)-1], id, running|keeping)
		}
		l.number()
		clear(l.touched)
	}
	for id, p := range l.touched {
		l.look(id, p)
	}
	clear(l.touched)
	return l.all
}

// at is a server's place among the candidates; -1 if there is no such server.
func (l *Ledger) at(id string) int {
	if i, listed := l.search(id); listed {
		return i
	}
	return -1
}

func (l *Ledger) search(id string) (int, bool) {
	return slices.BinarySearchFunc(l.all, id, func(c candidate, id string) int { return cmp.Compare(c.id(), id) })
}

// look looks at a server again.
func (l *Ledger) look(id string, p part) {
	i, listed := l.search(id)
	switch there := l.st.Servers.Has(id); {
	case there && listed:
		l.account(&l.all[i], id, p)
	case there:
		l.all = slices.Insert(l.all, i, candidate{})
		l.account(&l.all[i], id, running|keeping)
		l.number()
	case listed:
		l.all = slices.Delete(l.all, i, i+1)
		l.number()
	}
}

// number gives the candidates their places.
func (l *Ledger) number() {
	for i := range l.all {
		l.all[i].place = int32(i)
	}
	clear(l.alike)
}

// account finds out what a server has left.
func (l *Ledger) account(c *candidate, id string, p part) {
	s := l.st.Servers.Get(id)
	have := s.GetCapacity()
	if c.server != s {
		c.server, c.zone = s, l.zones.number(s.GetZone())
		c.kvm, c.networks, c.apps = s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM, record.HasCapability(s, record.CapNetworks), record.HasCapability(s, record.CapContainers)
		p = running | keeping
	}
	c.runs, c.keeps = Runs(l.st, id), Keeps(l.st, id)
	if p&running != 0 && !c.runs && !Alive(l.st, id) { // its machines leave one by one, and it takes none
		c.cpus, c.memory, c.running, c.ram, c.perCPU, c.perByte = 0, 0, 0, 0, 0, 0
	} else if p&running != 0 {
		cpus, memory := allocatedToRun(l.st, s, id)
		c.cpus, c.memory = freeToRun(l.st, s, cpus, memory)
		c.perCPU = 1 / float64(max(1, have.GetCpus()*record.CPUOvercommit(l.st.Cluster.GetSettings())))
		c.perByte = 1 / float64(max(1, have.GetMemoryBytes()))
		c.running, c.ram = float64(cpus)*c.perCPU, float64(memory)*c.perByte
	}
	if p&keeping != 0 {
		size := float64(max(1, have.GetDiskBytes()))
		coming := awaited(l.st, id)
		c.disk, c.coming = freeToKeep(s, coming), coming
		c.full = float64(s.GetUsed().GetDiskBytes()+coming) / size
		c.promised = float64(promisedDisk(l.st, id)) / size
	}
}
