package maintenance

import (
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// This file decides what is done so that the catalog has room: functions on
// values, without effects. Who carries the steps out is in runner.go.

const (
	// defragLimit is how much there may be in the catalog, in bytes, for a voter
	// to defragment while it serves: it answers nobody meanwhile, for a second for
	// each 16 MiB on a slow disk, on which the leases of all servers may depend.
	defragLimit = 8 << 20
)

// load is all that the decision rests on.
type load struct {
	quota int64
	// full: the catalog is said to be full. alarm: etcd takes no writes.
	full, alarm bool
	// noRoom: what it lies on is full, and no other voter has it.
	noRoom bool
	// floor is how much was used after the last compaction; 0: none was made.
	floor int64
	// history: there is some to compact. rested: a while has passed since that
	// was done last.
	history, rested bool
	// counted: something was written since the last compaction. Before that, etcd
	// counts what was removed as used.
	counted bool
	// recounts is how often etcd was made to count since then.
	recounts int
	// members are those that were looked at, all of them if complete.
	members  []memberLoad
	complete bool
}

// memberLoad is how large the catalog is at one member of etcd.
type memberLoad struct {
	id uint64
	// size is that of the file, used what of it is not free.
	size, used     int64
	leads, learner bool
}

type maintenanceStep struct {
	kind maintenanceKind
	// member is the one to defragment, or to give the lead to.
	member uint64
	why    string
}

type maintenanceKind uint8

const (
	noMaintenance maintenanceKind = iota
	compact
	markFull
	markRoom
	defragment
	handOver
	disarm
	recount
)

func (s maintenanceStep) String() string {
	return fmt.Sprintf("%s (%s)", [...]string{"nothing", "compact", "take nothing new", "take everything again", "defragment", "hand the lead over", "disarm", "count again"}[s.kind], s.why)
}

// planMaintenance names the next step.
//
// History is kept for watches that lag, as long as there is room (etcdHistory),
// and shortened when half of the quota is used. When that does not help, the
// catalog takes nothing new at nine tenths; the last tenth is for removals, leases
// and what is observed. etcd's own limit is twice the quota: it is not met, as
// what grows at most is the file, whose free pages are used first.
func planMaintenance(l load) maintenanceStep {
	for _, step := range []func() maintenanceStep{l.compaction, l.marking, l.defragmentation, l.disarming, l.recounting} {
		if s := step(); s.kind != noMaintenance {
			return s
		}
	}
	return maintenanceStep{}
}

// used is what is not free at the member where that is most.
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
	case (l.full || l.alarm) && l.rested:
		// What was removed is still there as history.
		return maintenanceStep{kind: compact, why: "it is full"}
	case used >= l.quota/2 && used-l.floor >= l.quota/16:
		return maintenanceStep{kind: compact, why: "more than half of the quota is used"}
	}
	return maintenanceStep{}
}

func (l load) marking() maintenanceStep {
	used := l.used()
	switch {
	case l.alarm: // nothing can be written
	case !l.full && l.noRoom:
		return maintenanceStep{kind: markFull, why: "the file system of the only voter's directory is full"}
	case !l.full && used >= l.quota/10*9:
		return maintenanceStep{kind: markFull, why: "nine tenths of the quota are used"}
	case l.full && !l.noRoom && used < l.quota/20*17:
		return maintenanceStep{kind: markRoom, why: "there is room again"}
	}
	return maintenanceStep{}
}

// defragmentation makes a file smaller that is free for the most part, or that
// keeps etcd from taking writes. One after the other, when all are there, and the
// one that leads last, after another leads. Where that takes long, it is left to
// the voter's next start (startGain): free pages do no harm, and are used again.
func (l load) defragmentation() maintenanceStep {
	if !l.complete {
		return maintenanceStep{}
	}
	var leader, heir *memberLoad
	for _, m := range l.members {
		switch {
		case m.leads:
			leader = &m
			continue
		case l.worth(m, true):
			return maintenanceStep{kind: defragment, member: m.id, why: "much of its file is free"}
		case !m.learner:
			heir = &m
		}
	}
	switch {
	case leader == nil || !l.worth(*leader, heir != nil):
		return maintenanceStep{}
	case heir != nil:
		return maintenanceStep{kind: handOver, member: heir.id, why: "the file of the one that leads is to be defragmented"}
	}
	return maintenanceStep{kind: defragment, member: leader.id, why: "much of its file is free"}
}

// worth reports whether a member's file should be defragmented. Where others can
// answer in its place, and nothing can be written, that may take long.
func (l load) worth(m memberLoad, others bool) bool {
	gain := m.size - m.used
	if l.alarm && others && !l.fits(m) {
		return gain >= l.quota/16
	}
	return gain >= l.quota/4 && gain >= m.used && m.used <= defragLimit
}

// fits reports whether a member's file is well below etcd's limit.
func (l load) fits(m memberLoad) bool { return m.size < etcd.HardQuota(l.quota)/10*9 }

// disarming ends the alarm when there is room; and once after everything that can go
// has gone, since nothing else is written then by which etcd would notice. Where there
// still is no room, the next write raises it again.
func (l load) disarming() maintenanceStep {
	switch {
	case !l.alarm || !l.complete:
	case !slices.ContainsFunc(l.members, func(m memberLoad) bool { return !l.fits(m) }):
		return maintenanceStep{kind: disarm, why: "there is room again"}
	case !l.history && !l.counted:
		return maintenanceStep{kind: disarm, why: "to find out how much room there is"}
	}
	return maintenanceStep{}
}

// recountsMost is how often etcd is made to count after a compaction. Two writes are enough unless
// somebody reads meanwhile.
const recountsMost = 10

// recounting makes etcd write. The pages that a compaction has freed count as used until later
// transactions of its file have ended, and a quiet cluster whose catalog is full makes none.
func (l load) recounting() maintenanceStep {
	if l.full && !l.alarm && !l.noRoom && !l.history && l.recounts < recountsMost {
		return maintenanceStep{kind: recount, why: "what was removed may still count"}
	}
	return maintenanceStep{}
}
