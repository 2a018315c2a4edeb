package placement

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// Replicas is a request to place replicas of one volume.
type Replicas struct {
	// Count is the number of replicas to place.
	Count int
	// NeedBytes is the space that each replica needs immediately. A replica may later grow to the
	// volume's size, if space is available.
	NeedBytes uint64
	// SizeBytes is the volume's size. A replica's layers are sparse files of that size, which not
	// every file system supports.
	SizeBytes uint64
	// Near lists the servers that already have the volume's base image or snapshot. Placement
	// prefers these servers. Coming lists the servers that are still receiving the base, which are
	// the second choice.
	Near, Coming []string
	// OnlyNear restricts placement to the servers in Near.
	OnlyNear bool
	// Stay lists the servers that have a replica of the volume and will keep it. New replicas avoid
	// the zones of these servers.
	Stay []string
	// Never lists additional servers that must not get a replica, such as a server that is about to
	// delete its replica of the volume.
	Never []string
	// Storage constrains the servers and disks for the replicas. OnlyMain restricts the replicas to
	// each server's main disk. The Image field is set if the request places image copies instead of
	// replicas. Image copies are stored on the main disk even if that disk accepts no replicas.
	Storage         *argonv1.Storage
	OnlyMain, Image bool
}

// AdditionalReplicas returns a request for more replicas of a volume. If a replica must move off
// its disk, the request prefers another disk of the same server, so that the data stays local to
// the machine that uses it.
func AdditionalReplicas(st *catalog.State, v *catalogv1.Volume, count int) Replicas {
	want := Replicas{
		Count: count, NeedBytes: CopyBytes(st, v), SizeBytes: max(v.GetSizeBytes(), v.GetDesiredSizeBytes()),
		Near: lineage.BaseServers(st, v), Coming: lineage.PendingBaseServers(st, v), Storage: v.GetStorage(),
	}
	for _, r := range v.GetReplicas() {
		if id := r.GetServerId(); record.Misplaced(st.Servers.Get(id), v, r) {
			want.Near = append(want.Near, id)
		} else {
			want.Never = append(want.Never, id)
		}
	}
	return want
}

// ReplacementReplica returns a request for a replica that replaces the volume's replica on the
// given server.
func ReplacementReplica(st *catalog.State, v *catalogv1.Volume, from string) Replicas {
	want := AdditionalReplicas(st, v, 1)
	want.Never = record.ReplicaServers(v)
	for _, id := range want.Never {
		if id != from {
			want.Stay = append(want.Stay, id)
		}
	}
	return want
}

// PlaceReplicas chooses servers for replicas. A server is eligible if it holds its lease, is not a
// witness, has enough disk space and has no replica of the volume yet. Replicas are spread over as
// many zones as possible, and servers without a zone count as one zone.
//
// Among servers that are equal by zone, PlaceReplicas first avoids those with far more provisioned
// disk space than the others (see crowdedBy), so that volumes created from one image do not all go
// to the servers that have the image. It then prefers servers that have the base, then those with
// the smallest provisioned fraction of their disk, and finally the first by name.
//
// If there are too few servers, PlaceReplicas returns those that it found and a one-line error that
// explains the shortfall. The volume can then be created degraded, and is repaired when servers
// become available.
func PlaceReplicas(st *catalog.State, want Replicas) (serverIDs []string, err error) {
	return NewLedger(st).PlaceReplicas(want)
}

// PlaceReplicas is like the function PlaceReplicas, for callers that make several placements.
func (l *Ledger) PlaceReplicas(want Replicas) (serverIDs []string, err error) {
	all := l.candidates()
	p := replicaChooser{Replicas: &want, st: l.st, relations: make([]relation, len(all)), taken: spread{zones: l.zones}}
	p.relate(l)
	for len(serverIDs) < want.Count {
		i := p.best(all)
		if i < 0 {
			return serverIDs, shortfallError(all, want, len(serverIDs))
		}
		serverIDs = append(serverIDs, all[i].id())
		p.relations[i] |= barred
		p.taken.add(all[i].zone, 1)
	}
	return serverIDs, nil
}

// relation is a set of flags that describe a server's relation to a volume.
type relation uint8

const (
	barred   relation = 1 << iota
	isNear            // The server has the replica's base.
	isComing          // The server is receiving the base.
)

// replicaChooser compares servers for the replicas of one volume.
type replicaChooser struct {
	*Replicas
	st *catalog.State
	// relations holds flags that describe each server's relation to the volume, indexed like the
	// ledger's list of servers.
	relations []relation
	taken     spread
}

// relate computes each server's relation to the volume.
func (p *replicaChooser) relate(l *Ledger) {
	set := func(ids []string, r relation) {
		for _, id := range ids {
			if i := l.at(id); i >= 0 {
				p.relations[i] |= r
			}
		}
	}
	set(p.Stay, barred)
	set(p.Never, barred)
	set(p.Near, isNear)
	set(p.Coming, isComing)
	for _, id := range p.Stay {
		if i := l.at(id); i >= 0 {
			p.taken.add(l.all[i].zone, 1)
		}
	}
}

// fits reports whether a server can hold a replica.
func (p *replicaChooser) fits(c *candidate, i int) bool {
	return c.keeps && p.relations[i]&barred == 0 && c.disk >= p.minFreeBytes() && (!p.OnlyNear || p.relations[i]&isNear != 0) &&
		CanHold(c.server, p.SizeBytes) && record.MayHold(c.server, p.Storage) && p.hasDisk(c)
}

// hasDisk reports whether the server has a suitable disk with enough space. Data that is still to
// be copied to the server counts against each of its disks, because the server might not have
// chosen a disk for that data yet. This is conservative: a replica rebuild waits rather than risk
// filling a disk.
func (p *replicaChooser) hasDisk(c *candidate) bool {
	return record.AnyDisk(c.server, func(d *argonv1.Disk) bool {
		return p.suits(d) && (len(c.server.GetDisks()) < 2 ||
			hasFreeSpace(record.DiskUsage(p.st.Usage.Get(c.id()), record.DiskName(d)), c.incoming+p.minFreeBytes()))
	})
}

// suits reports whether a disk may hold a replica, regardless of free space.
func (r *Replicas) suits(d *argonv1.Disk) bool {
	main := record.DiskName(d) == record.MainDisk
	if r.Image {
		return main && record.DiskHealthy(d)
	}
	return record.AcceptsReplicas(d, r.Storage) && (main || !r.OnlyMain)
}

// best returns the index of the best server for the next replica, or -1 if there is none. It
// greedily chooses the zone with the fewest replicas of the volume. That maximizes the number of
// zones used, because a choice in one zone does not affect the servers available in other zones.
func (p *replicaChooser) best(all []candidate) int {
	least := math.Inf(1) // least is the lowest provisioned fraction among the servers that fit.
	for i := range all {
		if all[i].promised < least && p.fits(&all[i], i) {
			least = all[i].promised
		}
	}
	best, lowest := -1, replicaRank{}
	for i := range all {
		c := &all[i]
		if !p.fits(c, i) {
			continue
		}
		r := replicaRank{crowding: p.taken.crowding(c.zone), far: p.baseDistance(i), promised: c.promised}
		if c.promised > least+crowdedBy {
			r.full = 1
		}
		if order := r.compare(&lowest); best < 0 || order < 0 || order == 0 && byName(c, &all[best]) < 0 {
			best, lowest = i, r
		}
	}
	return best
}

// crowdedBy is the threshold at which a server counts as crowded. Servers are compared by the
// fraction of their disk space that is provisioned. A server is crowded if its fraction exceeds the
// lowest fraction by more than crowdedBy. Placement prefers an uncrowded server even if the
// volume's base must be copied there.
const crowdedBy = 0.1

// baseDistance ranks a server by whether it has the replica's base, is receiving it, or lacks it.
func (p *replicaChooser) baseDistance(i int) int {
	switch {
	case p.relations[i]&isNear != 0:
		return 0
	case p.relations[i]&isComing != 0:
		return 1
	}
	return 2
}

// replicaRank orders servers. Lower is better, and the fields are compared in order.
type replicaRank struct {
	crowding  uint64
	full, far int
	promised  float64
}

func (r *replicaRank) compare(o *replicaRank) int {
	switch {
	case r.crowding != o.crowding:
		return cmp.Compare(r.crowding, o.crowding)
	case r.full != o.full:
		return cmp.Compare(r.full, o.full)
	case r.far != o.far:
		return cmp.Compare(r.far, o.far)
	}
	return cmp.Compare(r.promised, o.promised)
}

// minFreeBytes returns the free space that a server needs. A server whose disk is full up to the
// reserve gets no replica, not even an empty one.
func (r Replicas) minFreeBytes() uint64 { return max(r.NeedBytes, minReplicaBytes) }

// CanHold reports whether a server's file system supports a replica of the given size, regardless
// of free space.
func CanHold(s *argonv1.Server, sizeBytes uint64) bool {
	largest := s.GetCapacity().GetLargestFileBytes()
	return largest == 0 || sizeBytes <= largest
}

// minReplicaBytes is the space that a new replica needs for its tables and first writes.
const minReplicaBytes = 16 << 20

// shortfallError explains why too few servers were found.
func shortfallError(all []candidate, want Replicas, found int) error {
	var open, bad []*candidate
	unsuited := 0
	for i := range all {
		switch c := &all[i]; {
		case !c.keeps:
		case !record.AnyDisk(c.server, record.DiskHealthy):
			bad = append(bad, c)
		case !record.MayHold(c.server, want.Storage) || !record.AnyDisk(c.server, want.suits):
			unsuited++
		case !want.OnlyNear || slices.Contains(want.Near, c.id()):
			open = append(open, c)
		}
	}
	open = slices.DeleteFunc(open, func(c *candidate) bool {
		return slices.Contains(want.Stay, c.id()) || slices.Contains(want.Never, c.id())
	})
	err := want.missing(open, found)
	if unsuited > 0 {
		err = fmt.Errorf("%w; servers excluded by their labels or disks: %d", err, unsuited)
	}
	if len(bad) == 0 {
		return err
	}
	slices.SortFunc(bad, byName)
	var names []string
	for _, c := range bad {
		names = append(names, c.name())
	}
	return fmt.Errorf("%w; the disk of %s failed", err, strings.Join(names, ", "))
}

// missing returns an error that says which resource is insufficient on the eligible servers.
func (want Replicas) missing(open []*candidate, found int) error {
	total := len(want.Stay) + want.Count
	switch {
	case want.OnlyNear && len(open) == 0:
		return errors.New("no live server has the volume's base image or snapshot")
	case len(open) == 0 && len(want.Stay) == 0:
		return errors.New("no live server can store volumes")
	case len(open) < want.Count:
		have, alive := "", len(open)+len(want.Stay)
		if want.OnlyNear {
			have = " and have the volume's base"
		}
		return fmt.Errorf("%s would need %s that are alive%s; there %s %d",
			english.Plural(total, "replica", ""), english.Plural(total, "server", ""), have, english.PluralWord(alive, "is", "are"), alive)
	}
	able := slices.DeleteFunc(slices.Clone(open), func(c *candidate) bool { return !CanHold(c.server, want.SizeBytes) })
	if len(able) == 0 {
		most := slices.MaxFunc(open, func(a, b *candidate) int {
			return cmp.Or(cmp.Compare(a.server.GetCapacity().GetLargestFileBytes(),
				b.server.GetCapacity().GetLargestFileBytes()), byName(b, a))
		})
		return fmt.Errorf("no server's file system can hold a volume of %s; the most is %s on server %s",
			humanize.IBytes(want.SizeBytes), humanize.IBytes(most.server.GetCapacity().GetLargestFileBytes()), most.name())
	}
	if len(able) < want.Count {
		return fmt.Errorf("only %s of the %d needed %s a file system that can hold a volume of %s",
			english.Plural(len(able), "server", ""), want.Count, english.PluralWord(len(able), "has", "have"), humanize.IBytes(want.SizeBytes))
	}
	if found == 0 {
		most := slices.MaxFunc(open, func(a, b *candidate) int { return cmp.Or(cmp.Compare(a.disk, b.disk), byName(b, a)) })
		return fmt.Errorf("no server has %s of disk free; the most is %s on server %s",
			humanize.IBytes(want.minFreeBytes()), humanize.IBytes(most.disk), most.name())
	}
	return fmt.Errorf("only %s of the %d needed %s %s of disk free",
		english.Plural(found, "server", ""), want.Count, english.PluralWord(found, "has", "have"), humanize.IBytes(want.minFreeBytes()))
}
