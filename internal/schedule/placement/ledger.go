package placement

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Ledger tracks the free capacity of each server across a sequence of placements. It computes each
// server's capacity once, and again only after a change that affects that server. It is not safe
// for concurrent use.
//
// A Ledger modifies the state it was created with, so the caller must own that state. Every change
// that consumes server capacity must go through the Ledger, and servers and leases must not change
// until Follow is called.
type Ledger struct {
	st *catalog.State
	// all lists the servers in ID order. It is nil until first use.
	all   []candidate
	zones *zones
	// The touched field holds the servers whose capacity must be recomputed. The put field holds
	// the servers that were changed through the ledger since NewLedger or the last call to Follow.
	touched, put map[string]part
	// groups caches the affinity and anti-affinity groups by key.
	groups map[string]*affinityGroup
	// refused caches the placement errors of demands that fit on no server. It is valid until
	// capacity is freed.
	refused map[refusal]error
}

// part selects which of a server's totals must be recomputed.
type part uint8

const (
	partCompute part = 1 << iota // CPUs and memory
	partStorage                  // disk space
)

// NewLedger returns a Ledger for st.
func NewLedger(st *catalog.State) *Ledger {
	return &Ledger{
		st: st, zones: &zones{}, touched: map[string]part{}, put: map[string]part{},
		groups: map[string]*affinityGroup{}, refused: map[refusal]error{},
	}
}

// State returns the ledger's state, including the changes made through the ledger.
func (l *Ledger) State() *catalog.State { return l.st }

// Follow switches the ledger to a newer catalog state. It discards the changes made through the
// ledger since the previous call. The iterator must yield the ID of every server that changed
// between the two states. A server counts as changed if its own record, or any of its machines,
// replicas or images, differs.
func (l *Ledger) Follow(st *catalog.State, changed iter.Seq[string]) {
	l.st = st
	for id := range changed {
		l.touched[id] = partCompute | partStorage
	}
	for id, p := range l.put {
		l.touched[id] |= p
	}
	clear(l.put)
	clear(l.groups)
	clear(l.refused)
}

// Fork returns an independent copy of the ledger for what-if placement. The ledger and its fork
// must be used by the same goroutine.
func (l *Ledger) Fork() *Ledger {
	fork := l.ForkTo(l.st)
	fork.zones = l.zones
	return fork
}

// ForkTo is like Fork, but the copy uses st, which must be similar to the ledger's state because
// the servers' computed capacity is reused. The copy may be used by another goroutine.
func (l *Ledger) ForkTo(st *catalog.State) *Ledger {
	return &Ledger{
		st: st.Clone(), all: slices.Clone(l.all), zones: l.zones.clone(),
		touched: maps.Clone(l.touched), put: maps.Clone(l.put), groups: map[string]*affinityGroup{}, refused: map[refusal]error{},
	}
}

func (l *Ledger) touch(serverID string, p part) {
	if serverID != "" {
		l.touched[serverID] |= p
		l.put[serverID] |= p
	}
}

// PutMachine adds or replaces a machine.
func (l *Ledger) PutMachine(m *catalogv1.Machine) {
	l.releaseMachine(l.st.Machines.Get(m.GetMeta().GetId()))
	l.touchMachine(m)
	l.count(m, 1)
	l.st.Machines.Put(m.GetMeta().GetId(), m)
}

// DeleteMachine removes a machine.
func (l *Ledger) DeleteMachine(m *catalogv1.Machine) {
	l.releaseMachine(l.st.Machines.Get(m.GetMeta().GetId()))
	l.st.Machines.Delete(m.GetMeta().GetId())
}

func (l *Ledger) releaseMachine(m *catalogv1.Machine) {
	if m.GetAssignment().GetServerId() != "" {
		clear(l.refused)
	}
	l.touchMachine(m)
	l.count(m, -1)
}

func (l *Ledger) touchMachine(m *catalogv1.Machine) {
	l.touch(m.GetAssignment().GetServerId(), partCompute)
	l.touch(m.GetAssignment().GetMigration().GetToServerId(), partCompute)
	l.touch(record.StandbyServer(m), partCompute)
}

// PutVolume adds or replaces a volume.
func (l *Ledger) PutVolume(v *catalogv1.Volume) {
	l.touchVolume(l.st.Volumes.Get(v.GetMeta().GetId()))
	l.touchVolume(v)
	l.st.Volumes.Put(v.GetMeta().GetId(), v)
}

// DeleteVolume removes a volume.
func (l *Ledger) DeleteVolume(v *catalogv1.Volume) {
	l.touchVolume(v)
	l.st.Volumes.Delete(v.GetMeta().GetId())
}

func (l *Ledger) touchVolume(v *catalogv1.Volume) {
	for _, r := range v.GetReplicas() {
		l.touch(r.GetServerId(), partStorage)
	}
}

// PutImage adds or replaces an image.
func (l *Ledger) PutImage(i *catalogv1.Image) {
	l.touchImage(l.st.Images.Get(i.GetMeta().GetId()))
	l.touchImage(i)
	l.st.Images.Put(i.GetMeta().GetId(), i)
}

// DeleteImage removes an image.
func (l *Ledger) DeleteImage(i *catalogv1.Image) {
	l.touchImage(i)
	l.st.Images.Delete(i.GetMeta().GetId())
}

func (l *Ledger) touchImage(i *catalogv1.Image) {
	for _, c := range i.GetCopies() {
		l.touch(c.GetServerId(), partStorage)
	}
}

// candidate holds the properties of a server that every placement examines. Placement scans all
// servers, so these are stored contiguously; following pointers into the records would dominate its
// cost.
type candidate struct {
	server *argonv1.Server
	// The runs field is true if the server accepts workloads, and the keeps field is true if it
	// accepts replicas.
	runs, keeps              bool
	kvm, xen, networks, apps bool
	architecture             argonv1.Architecture
	// place is the candidate's index in Ledger.all, and zone is its zone's number.
	place, zone int32
	// These fields hold the server's free capacity.
	cpus         uint32
	memory, disk uint64
	// largest is the most memory that one workload can get.
	largest uint64
	// pools replaces the memory field on a Xen server.
	pools memoryPools
	// incoming is the data still to be copied to the server's disks, in bytes.
	incoming uint64
	// perCPU is the fraction of the server's CPU capacity, including overcommit, that one vCPU
	// takes. perByte is the fraction of its memory that one byte takes.
	perCPU, perByte float64
	// These fields are fractions of the server's capacity, and each may exceed 1. "running" is the
	// allocated CPUs, and "ram" is the allocated memory. "full" is the disk space that is in use or
	// about to be used. "promised" is the disk space that would be used if all replicas grew to
	// their full size.
	running, ram, full, promised float64
}

func (c *candidate) id() string   { return c.server.GetMeta().GetId() }
func (c *candidate) name() string { return c.server.GetMeta().GetName() }

// candidates returns all servers in ID order. The slice belongs to the ledger and is valid until
// the ledger's next change.
func (l *Ledger) candidates() []candidate {
	if l.all == nil {
		l.all = make([]candidate, 0, l.st.Servers.Len())
		for id := range l.st.Servers.All() { // in ID order
			l.all = append(l.all, candidate{})
			l.account(&l.all[len(l.all)-1], id, partCompute|partStorage)
		}
		l.number()
		clear(l.touched)
	}
	for id, p := range l.touched {
		l.refresh(id, p)
	}
	clear(l.touched)
	return l.all
}

// at returns a server's index among the candidates, or -1 if there is no such server.
func (l *Ledger) at(id string) int {
	if i, listed := l.search(id); listed {
		return i
	}
	return -1
}

func (l *Ledger) search(id string) (int, bool) {
	return slices.BinarySearchFunc(l.all, id, func(c candidate, id string) int { return cmp.Compare(c.id(), id) })
}

// refresh recomputes the cached placement data (the candidate struct) of one server.
func (l *Ledger) refresh(id string, p part) {
	i, listed := l.search(id)
	switch there := l.st.Servers.Has(id); {
	case there && listed:
		l.account(&l.all[i], id, p)
	case there:
		l.all = slices.Insert(l.all, i, candidate{})
		l.account(&l.all[i], id, partCompute|partStorage)
		l.number()
	case listed:
		l.all = slices.Delete(l.all, i, i+1)
		l.number()
	}
}

// number assigns the candidates their indexes.
func (l *Ledger) number() {
	for i := range l.all {
		l.all[i].place = int32(i)
	}
	clear(l.groups)
}

// account computes a server's free capacity.
func (l *Ledger) account(c *candidate, id string, p part) {
	s := l.st.Servers.Get(id)
	have := s.GetCapacity()
	if c.server != s {
		c.server, c.zone = s, l.zones.number(s.GetZone())
		c.kvm, c.networks, c.apps = s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM,
			record.HasCapability(s, record.CapNetworks), record.HasCapability(s, record.CapContainers)
		c.xen, c.architecture = isXenServer(s), record.ServerArchitecture(s)
		c.largest = largestWorkload(s)
		p = partCompute | partStorage
	}
	c.runs, c.keeps = CanRunWorkloads(l.st, id), CanStoreData(l.st, id)
	if p&partCompute != 0 && !c.runs && !Alive(l.st, id) {
		// The server is down and accepts no workloads, so do not recompute its capacity each time one of its
		// machines leaves.
		c.cpus, c.memory, c.running, c.ram, c.perCPU, c.perByte = 0, 0, 0, 0, 0, 0
	} else if p&partCompute != 0 {
		cpus, memory := allocatedCompute(l.st, s, id)
		c.cpus, c.memory = freeCompute(l.st, s, cpus, memory)
		if c.xen {
			c.pools = freePools(l.st, s)
		}
		c.perCPU = 1 / float64(max(1, have.GetCpus()*record.CPUOvercommit(l.st.Cluster.GetSettings())))
		c.perByte = 1 / float64(max(1, have.GetMemoryBytes()))
		c.running, c.ram = float64(cpus)*c.perCPU, float64(memory)*c.perByte
	}
	if p&partStorage != 0 {
		size := float64(max(1, have.GetDiskBytes()))
		coming := incomingBytes(l.st, id)
		c.disk, c.incoming = freeStorage(s, coming), coming
		c.full = float64(s.GetUsed().GetDiskBytes()+coming) / size
		c.promised = float64(provisionedDisk(l.st, id)) / size
	}
}
