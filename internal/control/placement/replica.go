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

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Replicas is a wish for replicas of one volume.
type Replicas struct {
	// Count is how many are to be placed.
	Count int
	// NeedBytes is what is put into each replica at once. It may grow to the
	// volume's size later, if there is room then.
	NeedBytes uint64
	// SizeBytes is the size of each. A replica's layers are files of that size,
	// which not every file system can hold, however thin they are.
	SizeBytes uint64
	// Near lists the servers that have what the replica is made from; they
	// are preferred, and after them those that are Coming to have it.
	Near, Coming []string
	// OnlyNear: no other server can have one.
	OnlyNear bool
	// Stay lists the servers whose replicas of the volume are counted on:
	// their zones are avoided.
	Stay []string
	// Never lists further servers that must not get one, such as those that
	// are about to delete theirs.
	Never []string
	// Storage is where they may lie. OnlyMain: on no other disk than that. Image: they are copies of one,
	// which lie beside the main disk, also when that is to have no replicas.
	Storage         *argonv1.Storage
	OnlyMain, Image bool
}

// More is the wish for further replicas of a volume. A server whose replica has to leave its disk may have the
// next one on another, and is preferred: so its machine keeps its data near.
func More(st *catalog.State, v *argonv1.Volume, count int) Replicas {
	want := Replicas{
		Count: count, NeedBytes: CopyBytes(st, v), SizeBytes: max(v.GetSizeBytes(), v.GetDesiredSizeBytes()),
		Near: BaseServers(st, v), Coming: BaseComing(st, v), Storage: v.GetStorage(),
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

// Another is the wish for a replica that takes the place of the one on a server.
func Another(st *catalog.State, v *argonv1.Volume, from string) Replicas {
	want := More(st, v, 1)
	want.Never = record.ReplicaServers(v)
	for _, id := range want.Never {
		if id != from {
			want.Stay = append(want.Stay, id)
		}
	}
	return want
}

// PlaceReplicas chooses servers for replicas: ones that hold their lease, are
// no witness and have room on their disks, never two of a volume on one. It
// spreads them over as many zones as it can (servers without a zone count as
// one zone); then it leaves out those that are crowded, then prefers servers that
// are near, then those with the smaller part of their disk promised, then the first
// by name. So what is made from one image does not all go where its copies are.
//
// When there are not enough servers it returns those it found together with an
// error that says in one line what is missing: the volume can be created
// degraded and is healed when servers come.
func PlaceReplicas(st *catalog.State, want Replicas) (serverIDs []string, err error) {
	return NewLedger(st).PlaceReplicas(want)
}

// PlaceReplicas is the function of that name for who places several things.
func (l *Ledger) PlaceReplicas(want Replicas) (serverIDs []string, err error) {
	all := l.candidates()
	p := replicaChooser{Replicas: &want, st: l.st, is: make([]relation, len(all)), taken: spread{zones: l.zones}}
	p.relate(l)
	for len(serverIDs) < want.Count {
		i := p.best(all)
		if i < 0 {
			return serverIDs, tooFew(all, want, len(serverIDs))
		}
		serverIDs = append(serverIDs, all[i].id())
		p.is[i] |= barred
		p.taken.add(all[i].zone, 1)
	}
	return serverIDs, nil
}

// relation is what a server is to a volume.
type relation uint8

const (
	barred   relation = 1 << iota
	isNear            // it has what the replica is made from
	isComing          // it is about to have it
)

// replicaChooser compares servers for the replicas of one volume.
type replicaChooser struct {
	*Replicas
	st *catalog.State
	// is has what each server is to the volume, by its place among the candidates.
	is    []relation
	taken spread
}

// relate finds out what servers are to the volume.
func (p *replicaChooser) relate(l *Ledger) {
	set := func(ids []string, r relation) {
		for _, id := range ids {
			if i := l.at(id); i >= 0 {
				p.is[i] |= r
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

// fits reports whether a server can have a replica.
func (p *replicaChooser) fits(c *candidate, i int) bool {
	return c.keeps && p.is[i]&barred == 0 && c.disk >= p.room() && (!p.OnlyNear || p.is[i]&isNear != 0) &&
		CanHold(c.server, p.SizeBytes) && record.MayHold(c.server, p.Storage) && p.hasDisk(c)
}

// hasDisk reports whether one of a server's suits, and has room. What is on its way to the server counts against
// each, as the server may not have chosen yet: so a rebuild rather waits than fills a disk.
func (p *replicaChooser) hasDisk(c *candidate) bool {
	return record.AnyDisk(c.server, func(d *argonv1.Disk) bool {
		return p.suits(d) && (len(c.server.GetDisks()) < 2 || hasRoom(record.DiskUsage(p.st.Usage.Get(c.id()), record.DiskName(d)), c.coming+p.room()))
	})
}

// suits reports whether a disk may have one, if it has room.
func (r *Replicas) suits(d *argonv1.Disk) bool {
	main := record.DiskName(d) == record.MainDisk
	if r.Image {
		return main && record.Works(d)
	}
	return record.Takes(d, r.Storage) && (main || !r.OnlyMain)
}

// best is the place of the best server for the next replica; -1 if there is none. Taking
// the emptiest zone each time gives the most zones that are possible: a server never changes
// what another zone can give.
func (p *replicaChooser) best(all []candidate) int {
	least := math.Inf(1) // promised by those that fit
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
		r := replicaRank{crowding: p.taken.crowding(c.zone), far: p.far(i), promised: c.promised}
		if c.promised > least+crowdedBy {
			r.full = 1
		}
		if order := r.compare(&lowest); best < 0 || order < 0 || order == 0 && byName(c, &all[best]) < 0 {
			best, lowest = i, r
		}
	}
	return best
}

// crowdedBy is by how much more of its disk a server may have promised than the one
// with the least, and still be preferred for what it has already. Else it is worth going
// elsewhere, and to copy what others have.
const crowdedBy = 0.1

// far is how far a server is from what the replica is made from.
func (p *replicaChooser) far(i int) int {
	switch {
	case p.is[i]&isNear != 0:
		return 0
	case p.is[i]&isComing != 0:
		return 1
	}
	return 2
}

// replicaRank is how good a server is. Less is better, and what comes first counts first.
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

// room is what a server must have free. One whose disk is full up to the
// reserve gets nothing, not even what needs no room yet.
func (r Replicas) room() uint64 { return max(r.NeedBytes, leastRoom) }

// CanHold reports whether a server's file system can hold a replica of that size,
// leaving aside whether there is room for what is in it.
func CanHold(s *argonv1.Server, sizeBytes uint64) bool {
	largest := s.GetCapacity().GetLargestFileBytes()
	return largest == 0 || sizeBytes <= largest
}

// leastRoom is what a new replica needs for its tables and its first writes.
const leastRoom = 16 << 20

// tooFew says why so few servers were found.
func tooFew(all []candidate, want Replicas, found int) error {
	var open, bad []*candidate
	unsuited := 0
	for i := range all {
		switch c := &all[i]; {
		case !c.keeps:
		case !record.AnyDisk(c.server, record.Works):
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
		err = fmt.Errorf("%w; not counted, for their labels or disks: %d", err, unsuited)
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

// missing says what some servers have too little of.
func (want Replicas) missing(open []*candidate, found int) error {
	total := len(want.Stay) + want.Count
	switch {
	case want.OnlyNear && len(open) == 0:
		return errors.New("no server that has what it is made from is alive")
	case len(open) == 0 && len(want.Stay) == 0:
		return errors.New("no server that may keep volumes is alive")
	case len(open) < want.Count:
		have := ""
		if want.OnlyNear {
			have = " and have what they are made from"
		}
		return fmt.Errorf("%s would need %s that are alive%s; there %s",
			english.Plural(total, "replica", ""), english.Plural(total, "server", ""), have, isAre(len(open)+len(want.Stay)))
	}
	able := slices.DeleteFunc(slices.Clone(open), func(c *candidate) bool { return !CanHold(c.server, want.SizeBytes) })
	if len(able) == 0 {
		most := slices.MaxFunc(open, func(a, b *candidate) int {
			return cmp.Or(cmp.Compare(a.server.GetCapacity().GetLargestFileBytes(), b.server.GetCapacity().GetLargestFileBytes()), byName(b, a))
		})
		return fmt.Errorf("no server's file system can hold a volume of %s; the most is %s on server %s",
			humanize.IBytes(want.SizeBytes), humanize.IBytes(most.server.GetCapacity().GetLargestFileBytes()), most.name())
	}
	if len(able) < want.Count {
		return fmt.Errorf("only %s of the %d needed %s a file system that can hold a volume of %s",
			english.Plural(len(able), "server", ""), want.Count, hasHave(len(able)), humanize.IBytes(want.SizeBytes))
	}
	if found == 0 {
		most := slices.MaxFunc(open, func(a, b *candidate) int { return cmp.Or(cmp.Compare(a.disk, b.disk), byName(b, a)) })
		return fmt.Errorf("no server has %s of disk free; the most is %s on server %s",
			humanize.IBytes(want.room()), humanize.IBytes(most.disk), most.name())
	}
	return fmt.Errorf("only %s of the %d needed %s %s of disk free",
		english.Plural(found, "server", ""), want.Count, hasHave(found), humanize.IBytes(want.room()))
}

func isAre(n int) string {
	if n == 1 {
		return "is 1"
	}
	return fmt.Sprintf("are %d", n)
}

func hasHave(n int) string {
	if n == 1 {
		return "has"
	}
	return "have"
}
