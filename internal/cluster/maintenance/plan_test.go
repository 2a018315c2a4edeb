package maintenance

import (
	"testing"
)

func TestPlanMaintenance(t *testing.T) {
	const mib = 1 << 20
	leader := memberLoad{id: 1, size: 600, used: 400, isLeader: true}
	with := func(change func(*load)) load {
		l := load{quota: 1000, floor: 390, counted: true, history: true, cooledDown: true, complete: true, members: []memberLoad{leader, {id: 2, size: 600, used: 400}}}
		change(&l)
		return l
	}
	used := func(n int64) func(*load) {
		return func(l *load) { l.members[0].used, l.members[0].size = n, max(n, 600) }
	}
	for _, tt := range []struct {
		name   string
		change func(*load)
		kind   maintenanceKind
		member uint64
	}{
		{"healthy", func(*load) {}, noMaintenance, 0},
		{"history below half of the quota", used(499), noMaintenance, 0},
		{"history reaches half of the quota", used(500), compact, 0},
		{"half used with little history", func(l *load) { used(500)(l); l.floor = 450 }, noMaintenance, 0},
		{"no writes since the last compaction", func(l *load) { used(800)(l); l.history = false }, noMaintenance, 0},
		{"disk full", func(l *load) { l.diskFull = true }, markFull, 0},
		{"disk still full", func(l *load) { l.diskFull, l.full, l.history = true, true, false }, noMaintenance, 0},
		{"90% used with history", used(900), compact, 0},
		{"90% used", func(l *load) { used(900)(l); l.floor = 890 }, markFull, 0},
		{"90% used on another member", func(l *load) { l.members[1].used, l.members[1].size, l.floor = 900, 900, 890 }, markFull, 0},
		{"full after deletions", func(l *load) { used(890)(l); l.full = true }, compact, 0},
		{"full and just compacted", func(l *load) { used(890)(l); l.full, l.cooledDown = true, false; l.floor = 880 }, noMaintenance, 0},
		{"full and idle", func(l *load) { used(890)(l); l.full, l.history = true, false }, recount, 0},
		{"full after all recounts", func(l *load) { used(890)(l); l.full, l.history, l.recounts = true, false, maxRecounts }, noMaintenance, 0},
		{"full with space available again", func(l *load) { used(840)(l); l.full, l.history = true, false }, clearFull, 0},
		{"follower's file mostly free", func(l *load) { l.members[1].size = 800 }, defragment, 2},
		{"leader's file mostly free", func(l *load) { l.members[0].size = 800 }, transferLeadership, 2},
		{"both files mostly free", func(l *load) { l.members[0].size, l.members[1].size = 800, 800 }, defragment, 2},
		{"member unreachable", func(l *load) { l.members[1].size, l.complete = 800, false }, noMaintenance, 0},
		{"only voter's file mostly free", func(l *load) { l.members = []memberLoad{{id: 1, size: 800, used: 400, isLeader: true}} }, defragment, 1},
		{"only voter with a learner", func(l *load) {
			l.members = []memberLoad{{id: 1, size: 800, used: 400, isLeader: true}, {id: 2, learner: true}}
		}, defragment, 1},
		{"only voter's file too large", func(l *load) {
			l.quota, l.members = 1000*mib, []memberLoad{{id: 1, size: 800 * mib, used: 100 * mib, isLeader: true}}
		}, noMaintenance, 0},
		{"large files", func(l *load) {
			l.quota, l.members = 1000*mib, []memberLoad{{id: 1, size: 800 * mib, used: 100 * mib, isLeader: true}, {id: 2, size: 800 * mib, used: 100 * mib}}
		}, noMaintenance, 0},
		{"alarm cleared before it was reported", func(l *load) { l.disarmed = true }, markFull, 0},
		{"alarm with history", func(l *load) { l.alarm = true; l.members[0].size, l.members[0].used = 2000, 1900 }, compact, 0},
		{"alarm with free pages", func(l *load) {
			l.alarm, l.history = true, false
			l.members[0].size, l.members[0].used, l.members[1].size, l.members[1].used = 2000, 1700, 2000, 1700
		}, defragment, 2},
		{"alarm with large files", func(l *load) {
			l.alarm, l.history, l.quota = true, false, 1000*mib
			l.members = []memberLoad{{id: 1, size: 2000 * mib, used: 100 * mib, isLeader: true}, {id: 2, size: 800 * mib, used: 100 * mib}}
		}, transferLeadership, 2},
		{"alarm with free space", func(l *load) { l.alarm, l.history = true, false }, disarm, 0},
		{"alarm with unknown free space", func(l *load) { l.alarm, l.history, l.complete = true, false, false }, noMaintenance, 0},
		{"alarm with nothing to reclaim", func(l *load) {
			l.alarm, l.history = true, false
			l.members[0].size, l.members[0].used = 2000, 1990
		}, noMaintenance, 0},
		{"alarm with uncounted free pages", func(l *load) {
			l.alarm, l.history, l.counted = true, false, false
			l.members[0].size, l.members[0].used = 2000, 1990
		}, disarm, 0},
	} {
		if got := planMaintenance(with(tt.change)); got.kind != tt.kind || got.member != tt.member {
			t.Errorf("%s: got %v for member %d", tt.name, got, got.member)
		}
	}
}
