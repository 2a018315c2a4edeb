package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
	"github.com/zeebo/xxh3"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Demand describes what a workload requires of the server that runs it.
type Demand struct {
	Need
	// KVM is true if the workload cannot be emulated. TPM is true if it has a TPM.
	KVM, TPM bool
	// NoEmulation and NoXen are set if the machine's project lacks the host access to be emulated,
	// or to boot its kernel on Xen. Emulated is set if the machine is emulated on any server.
	NoEmulation, NoXen, Emulated bool
	// KeepsAcceleration is set if the machine must not fall back to emulation.
	KeepsAcceleration bool
	// FaultTolerant is set for the standby of a machine.
	FaultTolerant bool
	// Nested is set if the guest runs its own hypervisor.
	Nested bool
	// MachineVersion is the version of QEMU's machine type that the guest needs, or "" if any will do.
	MachineVersion string
	// HostArchitectures restricts placement to servers with one of these architectures, unless it is
	// empty.
	HostArchitectures []argonv1.Architecture
	// NFSServer is true for the file server of a share. NFSClient is true for an app instance that
	// mounts a share.
	NFSServer, NFSClient bool
	// CephFSGateway and CephFSClient are the equivalents for a share in a Ceph store.
	CephFSGateway, CephFSClient bool
	// ExternalShares restricts placement to the servers that have the host paths among them.
	ExternalShares []*catalogv1.ExternalShare
	// ServerMount is true for the instance that holds a mount for the server in the On field. That
	// server does not need the compute role.
	ServerMount bool
	// Trusted restricts placement to servers with the vote role. A bus instance requires this,
	// because it can read every NATS account.
	Trusted bool
	// Started is the hardware that the guest was started with and that the server must match. It is
	// nil if there is no guest yet.
	Started *argonv1.Hardware
	// Level is the CPU level that the guest requires if it boots on KVM. Unspecified means any.
	Level argonv1.CpuLevel
	// App is the ID of the app that the workload is an instance of. Instances are spread across
	// zones first and then servers, as are machines with the same AntiAffinity. Machines with the
	// same Affinity are placed together.
	App, AntiAffinity, Affinity string
	// SystemContainer is true for a machine that needs a container runtime instead of a hypervisor.
	SystemContainer bool
	// Networks is true if the workload is attached to a network. LANs lists its bridged networks.
	Networks bool
	LANs     []*argonv1.Bridged
	// ExternalBridges lists the network bridges that carry external traffic to the workload.
	// Servers that have these bridges are preferred.
	ExternalBridges []string
	// Volumes lists the IDs of the workload's volumes. Placement prefers the servers that hold more
	// of this data in in-sync replicas. A local volume is available only on its own server.
	Volumes []string
	// IgnoreLocality ranks servers by load alone, regardless of where the volumes are.
	IgnoreLocality bool
	// Zone and Labels restrict placement to servers in that zone, or a subzone, and with those
	// labels. Empty values match any server.
	Zone   string
	Labels map[string]string
	// Dedicated is the machine if it has pinned CPUs, huge pages or host devices, and otherwise nil.
	Dedicated *catalogv1.Machine
	// The On field, if set, is the only acceptable server. The First field, if set, is the
	// preferred server, provided that it has capacity.
	On, First string
	// Prepared is a server that has the workload's images. It wins among servers that differ only in their load.
	Prepared string
	// LastResort lists servers that are chosen only if no other server fits.
	LastResort []string
	// Scatter, if set, replaces the servers' loads with a hash of this key and the server. Placements that reserve nothing would
	// otherwise all choose the same server.
	Scatter string
	// Not lists excluded servers, such as those that would violate anti-affinity.
	Not []string
	// The At field is the server that the workload is currently assigned to. The Held field is the
	// capacity reserved for the workload on that server, which counts as free for this placement.
	At   string
	Held Need
}

// ErrCPULevel is returned when no eligible server supports the required CPU level.
var ErrCPULevel = errors.New("no available server has CPU level")

// ErrWasAccelerated explains why a machine that allows any acceleration is not emulated.
var ErrWasAccelerated = errors.New("a machine that has run with KVM is emulated only with --acceleration tcg")

// ErrNoKVM is returned when no eligible server has KVM.
var ErrNoKVM = errors.New("no available server has KVM")

// Place chooses a server for a workload. An eligible server holds its lease, is neither a witness
// nor drained, has enough free memory and CPUs, and meets the demand's other constraints. Place
// returns First if it is eligible. Otherwise it prefers, in order:
//   - a server that is not a LastResort;
//   - a server with the machine's architecture and preferred hypervisor;
//   - a server with the workload's ExternalBridges;
//   - the server furthest from other instances of the app, and with the fewest of them;
//   - a server that runs members of the workload's affinity group;
//   - the server with the most volume data in sync on its own disk, so that reads stay local;
//   - the Prepared server;
//   - the least loaded server;
//   - the server that joined first.
//
// The error is a one-line explanation of what did not fit.
func (l *Ledger) Place(d Demand) (serverID string, err error) {
	all := l.candidates()
	must, err := d.conditions(l.st)
	if err != nil {
		return "", err
	}
	if d.On != "" {
		i := l.at(d.On)
		all = all[max(i, 0) : i+1]
	}
	kind, plain := d.refusalKey(must)
	if err := l.refused[kind]; plain && err != nil && !CanRunWorkloads(l.st, d.At) {
		return "", err
	}
	take := l.chooser(&d)
	defer l.without(take)()
	if i := l.at(d.First); i >= 0 && d.On == "" && take.fits(&l.all[i], must) {
		return d.First, nil
	}
	if take.spreadGroup == nil && take.colocateGroup == nil && len(d.ExternalBridges) == 0 {
		// Without groups or external bridges, volume locality is the top criterion, so try the servers with replicas first.
		var near []candidate
		for _, n := range take.near {
			if n.place >= 0 && (d.On == "" || d.On == l.all[n.place].id()) {
				near = append(near, l.all[n.place])
			}
		}
		if best := take.best(near, must); best != nil && take.mismatch(best) == 0 && !slices.Contains(d.LastResort, best.id()) {
			return best.id(), nil
		}
	}
	if best := take.best(all, must); best != nil {
		return best.id(), nil
	}
	err = take.unplaceableError(all, must)
	if plain {
		l.refused[kind] = err
	}
	return "", err
}

// best returns the best of the given candidates, or nil if none fits.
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
	// memory holds the memory that the workload needs on a server without KVM (index 0) and on a
	// server with KVM (index 1).
	memory [2]uint64
	// These fields identify servers by their index in the ledger. The at field is the workload's
	// current server, the near field lists the servers with in-sync replicas of its volumes, and
	// the not field lists the excluded servers.
	at, prepared int
	near         []nearby
	not          []int
	// scatter is the hash of Demand.Scatter.
	scatter uint64
	// mountable is true if the workload holds a server's mount, and that server can run it now.
	mountable bool
	// spreadGroup is the workload's anti-affinity group, and colocateGroup is its affinity group.
	spreadGroup, colocateGroup *affinityGroup
}

type nearby struct {
	place int
	bytes uint64
}

func (l *Ledger) chooser(d *Demand) *chooser {
	c := &chooser{
		Demand: d, overcommit: record.CPUOvercommit(l.st.Cluster.GetSettings()),
		memory: [2]uint64{d.MemoryBytes + d.EmulatedBytes, d.MemoryBytes + d.OverheadBytes},
		at:     l.at(d.At), prepared: l.at(d.Prepared), scatter: xxh3.HashString(d.Scatter),
		mountable: d.ServerMount && Alive(l.st, d.On) && record.AcceptsMounts(l.st.Servers.Get(d.On)),
	}
	if !d.IgnoreLocality {
		c.near = l.near(d.Volumes)
	}
	for _, id := range d.Not {
		c.not = append(c.not, l.at(id))
	}
	if d.On == "" {
		c.spreadGroup, c.colocateGroup = l.groupFor(cmp.Or(d.App, antiAffinityKey(d.AntiAffinity))), l.groupFor(affinityKey(d.Affinity))
	}
	return c
}

// free returns the capacity that a server has for the workload, including any that the workload
// already holds there.
func (t *chooser) free(c *candidate) (cpus uint32, memory uint64) {
	cpus, memory = c.cpus, t.freeMemory(c)
	if t.at == int(c.place) {
		held := t.Held.MemoryOn(c.server)
		return cpus + t.Held.CPUs, min(memory+held, max(c.largest, held))
	}
	return cpus, min(memory, c.largest)
}

func (t *chooser) memoryNeeded(c *candidate) uint64 {
	if t.accelerated(c) {
		return t.memory[1]
	}
	return t.memory[0]
}

// fits reports whether a server is eligible for the workload and has enough capacity.
func (t *chooser) fits(c *candidate, must []condition) bool {
	cpus, memory := t.free(c)
	return memory >= t.memoryNeeded(c) && cpus >= t.CPUs && t.suits(c, must)
}

// suits reports whether a server is eligible for the workload, regardless of capacity.
func (t *chooser) suits(c *candidate, must []condition) bool {
	return t.available(c) && t.supports(c) && !slices.ContainsFunc(must, func(m condition) bool { return !m.holds(c) })
}

// available reports whether a server accepts workloads and is not excluded.
func (t *chooser) available(c *candidate) bool {
	return (c.runs || t.mountable) && !slices.Contains(t.not, int(c.place))
}

// rank scores a server. Fields are compared in order, and the lesser rank is better.
type rank struct {
	// mismatch is the result of Demand.mismatch.
	mismatch int
	// lacks is the number of the workload's external bridges that the server does not have.
	lacks int
	// crowding measures how many workloads of the same anti-affinity group are in or near the
	// server's zone. The beside field counts the group's workloads on the server itself.
	crowding uint64
	beside   int32
	// colocated is the number of workloads on the server that belong to the same affinity group as
	// the workload being placed.
	colocated int32
	// The near field is the total size in bytes of the workload's volumes that are stored on the
	// server. The load field is the server's utilization with the workload on it.
	near uint64
	load float64
	// prepared and lastResort are true for the servers in the Demand's fields of those names.
	prepared, lastResort bool
}

func (r *rank) less(o *rank) bool {
	switch {
	case r.lastResort != o.lastResort:
		return o.lastResort
	case r.mismatch != o.mismatch:
		return r.mismatch < o.mismatch
	case r.lacks != o.lacks:
		return r.lacks < o.lacks
	case r.crowding != o.crowding:
		return r.crowding < o.crowding
	case r.beside != o.beside:
		return r.beside < o.beside
	case r.colocated != o.colocated:
		return r.colocated > o.colocated
	case r.near != o.near:
		return r.near > o.near
	case r.prepared != o.prepared:
		return r.prepared
	}
	return r.load < o.load
}

func (t *chooser) rank(c *candidate, r *rank) {
	r.mismatch, r.load, r.prepared = t.mismatch(c), t.load(c), t.prepared == int(c.place)
	r.lastResort = len(t.LastResort) > 0 && slices.Contains(t.LastResort, c.id())
	if t.Scatter != "" {
		r.load = float64(xxh3.HashStringSeed(c.id(), t.scatter))
	}
	if len(t.ExternalBridges) > 0 {
		r.lacks = lacks(c.server, t.ExternalBridges)
	}
	if t.spreadGroup != nil {
		r.crowding, r.beside = t.spreadGroup.crowding(c.zone), t.spreadGroup.on[c.place]
	}
	if t.colocateGroup != nil {
		r.colocated = t.colocateGroup.on[c.place]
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

// load returns a server's utilization with the workload on it, based on memory or CPUs, whichever
// is scarcer.
func (t *chooser) load(c *candidate) float64 {
	cpus, memory := float64(t.CPUs), float64(t.memoryNeeded(c))
	if t.at == int(c.place) {
		cpus -= float64(t.Held.CPUs)
		memory -= float64(t.Held.MemoryOn(c.server))
	}
	return max(c.ram+memory*c.perByte, c.running+cpus*c.perCPU)
}

// unplaceableError explains why no server can run a workload. It filters the servers by each
// condition in turn and reports the first condition that leaves none. If some servers meet all
// conditions, it reports the shortfall in capacity.
func (t *chooser) unplaceableError(all []candidate, must []condition) error {
	var left []*candidate
	for i := range all {
		if c := &all[i]; t.available(c) {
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
		return errors.New("no server is available to run machines")
	}
	if left = slices.DeleteFunc(left, func(c *candidate) bool { return !t.supports(c) }); len(left) == 0 {
		return t.unsupportedError()
	}
	return t.capacityError(left)
}

// lacks returns how many of the given bridges a server does not have.
func lacks(s *argonv1.Server, bridges []string) (n int) {
	for _, bridge := range bridges {
		if !slices.Contains(s.GetBridges(), bridge) {
			n++
		}
	}
	return n
}

// CheckVolumeAccess returns a one-line error if a server cannot access all of the given volumes
// because one is local to another server or needs a Ceph client.
func CheckVolumeAccess(st *catalog.State, volumeIDs []string, serverID string) error {
	for _, id := range volumeIDs {
		if err := driver.CheckClient(st, st.Volumes.Get(id), serverID); err != nil {
			return err
		}
	}
	v, err := pinningVolume(st, volumeIDs)
	if err != nil || v == nil || driver.Home(v) == serverID {
		return err
	}
	return localVolumeError(st, v)
}

// pinningVolume returns a local volume among the given volumes, or nil if there is none. A local
// volume pins its workload to one server, so pinningVolume returns an error if two local volumes
// are on different servers.
func pinningVolume(st *catalog.State, volumeIDs []string) (*catalogv1.Volume, error) {
	var to *catalogv1.Volume
	for _, id := range volumeIDs {
		v := st.Volumes.Get(id)
		switch home := driver.Home(v); {
		case home == "" || home == driver.Home(to):
		case to != nil:
			return nil, fmt.Errorf("local volumes %s and %s are on different servers, so no server can access both",
				to.GetMeta().GetName(), v.GetMeta().GetName())
		default:
			to = v
		}
	}
	return to, nil
}

func localVolumeError(st *catalog.State, v *catalogv1.Volume) error {
	home := driver.Home(v)
	return fmt.Errorf("disk %s is local to server %s", v.GetMeta().GetName(), cmp.Or(st.Servers.Get(home).GetMeta().GetName(), home))
}

// near returns, for each server, the total size of the given volumes that have an in-sync replica
// on that server.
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

// capacityError explains why no server has enough capacity for a workload.
func (t *chooser) capacityError(all []*candidate) error {
	most := func(free func(*candidate) uint64) *candidate {
		return slices.MaxFunc(all, func(a, b *candidate) int { return cmp.Or(cmp.Compare(free(a), free(b)), byName(b, a)) })
	}
	memory := func(c *candidate) uint64 { _, m := t.free(c); return m }
	cpus := func(c *candidate) uint64 { n, _ := t.free(c); return uint64(n) }
	mostMemory, mostCPUs := most(memory), most(cpus)
	switch {
	case memory(mostMemory) < t.memoryNeeded(mostMemory):
		return fmt.Errorf("no server has %s of memory free (%s plus overhead); the most is %s on server %s",
			humanize.IBytes(t.memoryNeeded(mostMemory)), humanize.IBytes(t.MemoryBytes),
			humanize.IBytes(memory(mostMemory)), mostMemory.name())
	case cpus(mostCPUs) < uint64(t.CPUs):
		return fmt.Errorf("no server has %d CPUs free; the most is %d on server %s (CPU overcommit ratio %d)",
			t.CPUs, cpus(mostCPUs), mostCPUs.name(), t.overcommit)
	}
	return fmt.Errorf("no server has both %s of memory and %d CPUs free", humanize.IBytes(t.MemoryBytes), t.CPUs)
}
