package maintenance

import (
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// This file plans the steps that keep the catalog within its quota, using pure functions. runner.go
// executes the steps.

const (
	// defragLimit is the maximum catalog size in bytes at which a running voter defragments its
	// etcd database. Defragmentation takes about one second per 16 MiB on a slow disk, and the
	// voter serves no requests during that time. The limit is low because all servers might be
	// renewing their leases through that voter.
	defragLimit = 8 << 20
)

// load describes an etcd's space usage. It is the input of planMaintenance.
type load struct {
	quota int64
	// full is set if the catalog is marked as full. alarm is set if etcd's NOSPACE alarm blocks
	// writes.
	full, alarm bool
	// disarmed is set if the alarm was cleared, and the catalog has not been marked as full since then.
	disarmed bool
	// diskFull is set if the only voter's file system is full.
	diskFull bool
	// floor is the number of database bytes that were in use after the last compaction, or 0 if
	// etcd has not been compacted yet.
	floor int64
	// history is set if there are revisions to compact. cooledDown is set if enough time has passed
	// since the last compaction.
	history, cooledDown bool
	// counted is set if the space usage that etcd reports is accurate. After a compaction, etcd
	// reports the freed pages as used until the next write.
	counted bool
	// recounts is the number of writes that have been forced since the last compaction. Their only
	// purpose is to make etcd update the space usage that it reports.
	recounts int
	// members holds the database sizes of the etcd members that were examined. The "complete" field
	// is set if every member was examined.
	members  []memberLoad
	complete bool
}

// memberLoad is the size of the catalog at one etcd member.
type memberLoad struct {
	id uint64
	// size is the size of the database file, and used is the part of it that is in use.
	size, used        int64
	isLeader, learner bool
}

type maintenanceStep struct {
	kind maintenanceKind
	// member is the ID of the etcd member that the step applies to: the member to defragment, or
	// the member that should become the Raft leader.
	member uint64
	reason string
}

type maintenanceKind uint8

const (
	noMaintenance maintenanceKind = iota
	compact
	markFull
	clearFull
	defragment
	transferLeadership
	disarm
	recount
)

func (s maintenanceStep) String() string {
	return fmt.Sprintf("%s (%s)",
		[...]string{
			"nothing", "compact", "mark full", "clear full marker", "defragment", "transfer leadership", "disarm", "recount",
		}[s.kind],
		s.reason)
}

// planMaintenance returns the next step that keeps etcd within its quota, such as a compaction or a
// defragmentation.
//
// Old revisions are retained for lagging watches while there is space (see etcdHistory). They are
// compacted when half of the quota is used. If usage still reaches 90% of the quota, the catalog
// rejects new records. The last 10% is reserved for deletions, leases and observed state.
//
// etcd's own limit applies to the size of the database file, and is set to twice the quota. The
// file does not grow that large, because etcd reuses free pages first.
func planMaintenance(l load) maintenanceStep {
	for _, step := range []func() maintenanceStep{l.compaction, l.marking, l.defragmentation, l.disarming, l.recounting} {
		if s := step(); s.kind != noMaintenance {
			return s
		}
	}
	return maintenanceStep{}
}

// used returns the highest usage of any member.
func (l load) used() int64 {
	var most int64
	for _, m := range l.members {
		most = max(most, m.used)
	}
	return most
}

func (l load) compaction() maintenanceStep {
	used := l.used()
	switch {
	case !l.history:
	case (l.full || l.alarm) && l.cooledDown:
		// Compact, because deleted records occupy space until their old revisions are discarded.
		return maintenanceStep{kind: compact, reason: "database is full"}
	case used >= l.quota/2 && used-l.floor >= l.quota/16:
		return maintenanceStep{kind: compact, reason: "more than half of the quota is used"}
	}
	return maintenanceStep{}
}

func (l load) marking() maintenanceStep {
	used := l.used()
	switch {
	case l.alarm: // The full marker cannot be written while the alarm blocks writes.
	case !l.full && l.diskFull:
		return maintenanceStep{kind: markFull, reason: "the file system of the only voter's data directory is full"}
	case !l.full && used >= l.quota/10*9:
		return maintenanceStep{kind: markFull, reason: "90% of the quota is used"}
	case !l.full && l.disarmed: // Marking emits the event that the alarm has blocked.
		return maintenanceStep{kind: markFull, reason: "the database file reached etcd's size limit"}
	case l.full && !l.diskFull && used < l.quota/20*17:
		return maintenanceStep{kind: clearFull, reason: "space is available again"}
	}
	return maintenanceStep{}
}

// defragmentation returns the next step towards shrinking an etcd member's database file. A file is
// shrunk if it is mostly free space, or if it is so large that etcd rejects writes. Members are
// defragmented one at a time, and only while all members respond. The etcd leader goes last, after
// it has transferred leadership.
//
// A lengthy defragmentation is postponed until the voter's next start (see
// bootstrapDefragThreshold). Postponing it is harmless, because etcd reuses free pages.
func (l load) defragmentation() maintenanceStep {
	if !l.complete {
		return maintenanceStep{}
	}
	var leader, successor *memberLoad
	for _, m := range l.members {
		switch {
		case m.isLeader:
			leader = &m
			continue
		case l.shouldDefragment(m, true):
			return maintenanceStep{kind: defragment, member: m.id, reason: "database file has many free pages"}
		case !m.learner:
			successor = &m
		}
	}
	switch {
	case leader == nil || !l.shouldDefragment(*leader, successor != nil):
		return maintenanceStep{}
	case successor != nil:
		return maintenanceStep{kind: transferLeadership, member: successor.id, reason: "the leader's database file needs defragmentation"}
	}
	return maintenanceStep{kind: defragment, member: leader.id, reason: "database file has many free pages"}
}

// shouldDefragment reports whether an etcd member's database file should be defragmented. A lengthy
// defragmentation is acceptable only if etcd is already rejecting writes and other members can
// serve requests in the meantime.
func (l load) shouldDefragment(m memberLoad, others bool) bool {
	gain := m.size - m.used
	if l.alarm && others && !l.fits(m) {
		return gain >= l.quota/16
	}
	return gain >= l.quota/4 && gain >= m.used && m.used <= defragLimit
}

// fits reports whether an etcd member's database file is well below the size at which etcd rejects
// writes.
func (l load) fits(m memberLoad) bool { return m.size < etcd.HardQuota(l.quota)/10*9 }

// disarming returns the step that clears etcd's NOSPACE alarm, which blocks writes. The alarm is
// cleared when space is available again. It is also cleared once after all history has been
// compacted, because etcd needs a write before it reports the freed space. If there is still no
// space, that write raises the alarm again.
func (l load) disarming() maintenanceStep {
	switch {
	case !l.alarm || !l.complete:
	case !slices.ContainsFunc(l.members, func(m memberLoad) bool { return !l.fits(m) }):
		return maintenanceStep{kind: disarm, reason: "space is available again"}
	case !l.history && !l.counted:
		return maintenanceStep{kind: disarm, reason: "to measure the free space"}
	}
	return maintenanceStep{}
}

// maxRecounts limits the number of writes that are forced after a compaction so that etcd updates
// its reported space usage. Two writes are enough unless there are concurrent reads.
const maxRecounts = 10

// recounting returns the step that forces a write, so that etcd updates its reported space usage.
// After a compaction, etcd counts the freed pages as used until further writes have been committed.
// An idle cluster with a full catalog would never make such a write.
func (l load) recounting() maintenanceStep {
	if l.full && !l.alarm && !l.diskFull && !l.history && l.recounts < maxRecounts {
		return maintenanceStep{kind: recount, reason: "freed pages may still count as used"}
	}
	return maintenanceStep{}
}
