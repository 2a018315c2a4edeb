package mirror

import (
	"errors"
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

func TestChoose(t *testing.T) {
	up := func(inc uint64, h wire.Health) replicaProbe {
		return replicaProbe{up: true, info: wire.Info{Incarnation: inc, Health: h}}
	}
	near := func(a replicaProbe) replicaProbe { a.local = true; return a }
	set := []Member{{ID: 1, Incarnation: 5}, {ID: 2, Incarnation: 7}}
	tests := []struct {
		name      string
		set       []Member
		answers   map[uint32]replicaProbe
		clean     bool
		mayWait   bool
		keep      []Member
		restarted bool
		wait      bool
		err       error
	}{
		{name: "no replica responds", set: set, mayWait: true, wait: true},
		{name: "no replica responds before the timeout", set: set, wait: true},
		{
			name: "all equal after a clean end", set: set, clean: true, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(5, wire.Good), 2: up(7, wire.Good)},
			keep:    []Member{{1, 5}, {2, 7}},
		},
		{
			name: "one source after a crash, preferring the local one", set: set, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(5, wire.Good), 2: near(up(7, wire.Good))},
			keep:    []Member{{2, 7}},
		},
		{
			name: "a second replica may still respond", set: set, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(5, wire.Good)}, wait: true,
		},
		{
			name: "timeout expired", set: set,
			answers: map[uint32]replicaProbe{1: up(5, wire.Good)},
			keep:    []Member{{1, 5}},
		},
		{
			name: "the other server is known to be down", set: set, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(5, wire.Good), 2: {gone: true}},
			keep:    []Member{{1, 5}},
		},
		{
			name: "I7: a restarted replica is not the source while the other may have more", set: set,
			answers: map[uint32]replicaProbe{1: up(6, wire.Good)}, wait: true,
		},
		{
			name: "I7: even if the other is known to be down", set: set,
			answers: map[uint32]replicaProbe{1: up(6, wire.Good), 2: {gone: true}}, wait: true,
		},
		{
			name: "I7: the one that stayed up is the source", set: set, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(6, wire.Good), 2: up(7, wire.Good)},
			keep:    []Member{{2, 7}},
		},
		{
			name: "all lost power: keep one, since they may differ", set: set, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(6, wire.Good), 2: up(8, wire.Good)},
			keep:    []Member{{1, 6}}, restarted: true,
		},
		{
			name: "all lost power after a clean end: nothing is lost", set: set, clean: true, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(6, wire.Good), 2: up(8, wire.Good)},
			keep:    []Member{{1, 6}, {2, 8}},
		},
		{
			name: "I8: a failed replica is not the source", set: set, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(5, wire.Failed), 2: up(7, wire.Good)},
			keep:    []Member{{2, 7}},
		},
		{
			name: "I8: one failed, the other restarted: an operator decides", set: set,
			answers: map[uint32]replicaProbe{1: up(5, wire.Failed), 2: up(8, wire.Good)}, err: ErrReplicasLost,
		},
		{
			name: "I2: a replica outside the set is not the source", set: set[:1],
			answers: map[uint32]replicaProbe{2: up(7, wire.Good)}, wait: true,
		},
		{
			name: "I5: a replica that was resyncing is not the source", set: set, mayWait: true,
			answers: map[uint32]replicaProbe{1: up(5, wire.Syncing), 2: up(7, wire.Good)},
			keep:    []Member{{2, 7}},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got := choose(tt.set, tt.answers, tt.clean, tt.mayWait)
			if got.wait != tt.wait || got.restarted != tt.restarted || !errors.Is(got.err, tt.err) || !slices.Equal(got.keep, tt.keep) {
				t.Errorf("choose = %+v, want keep %v, wait %v, error %v", got, tt.keep, tt.wait, tt.err)
			}
		})
	}
}
