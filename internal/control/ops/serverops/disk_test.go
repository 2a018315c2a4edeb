package serverops

import (
	"testing"

	"github.com/argon-cluster/argon/internal/control/ops/opstest"
)

// Three volumes of 10 GiB leave d1 of server a. Each disk has a reserve of 5.
func TestVolumesLeaveADiskTogether(t *testing.T) {
	for name, c := range map[string]struct {
		here, there []uint64
		another     bool // d2 is being emptied of one more
		stuck       int
	}{
		"room for all":              {here: []uint64{36, 70}},
		"for each, and not for all": {here: []uint64{26, 70}, stuck: 1},
		"on two disks":              {here: []uint64{26, 70, 16}},
		"on two servers":            {here: []uint64{26, 70}, there: []uint64{16}},
		"for one on another server": {here: []uint64{0, 70}, there: []uint64{16}, stuck: 2},
		"another disk was first":    {here: []uint64{36, 70, 90}, another: true, stuck: 1},
	} {
		st := opstest.NewState("a", "b")
		s := opstest.SetDisks(st, "a", c.here...)
		opstest.SetDisks(st, "b", c.there...)
		for _, v := range []string{"u", "v", "w"} {
			opstest.PutVolume(st, v, "a/d1")
		}
		if s.Disks[1].Leaving = true; c.another {
			s.Disks[2].Leaving = true
			opstest.PutVolume(st, "x", "a/d2")
		}
		for range 2 { // to ask changes nothing
			if got := stranded(st.Relink(), s, s.GetDisks()[1]); len(got) != c.stuck {
				t.Errorf("%s: no place for %v, want %d", name, got, c.stuck)
			}
		}
	}
}
