package servers

import (
	"testing"

	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// Three 10 GiB volumes are evacuated from disk d1 of server a. Each disk reserves 5 GiB.
func TestDiskEvacuationAccountsForAllVolumes(t *testing.T) {
	for name, c := range map[string]struct {
		here, there []uint64
		another     bool // d2 is also being evacuated and has one more volume
		stuck       int
	}{
		"all fit":                         {here: []uint64{36, 70}},
		"each fits, but not all":          {here: []uint64{26, 70}, stuck: 1},
		"on two disks":                    {here: []uint64{26, 70, 16}},
		"on two servers":                  {here: []uint64{26, 70}, there: []uint64{16}},
		"one fits on another server":      {here: []uint64{0, 70}, there: []uint64{16}, stuck: 2},
		"another disk is evacuated first": {here: []uint64{36, 70, 90}, another: true, stuck: 1},
	} {
		st := resourcetest.NewState("a", "b")
		s := resourcetest.SetDisks(st, "a", c.here...)
		resourcetest.SetDisks(st, "b", c.there...)
		for _, v := range []string{"u", "v", "w"} {
			resourcetest.PutVolume(st, v, "a/d1")
		}
		if s.Disks[1].Leaving = true; c.another {
			s.Disks[2].Leaving = true
			resourcetest.PutVolume(st, "x", "a/d2")
		}
		for range 2 { // the check must have no side effects
			if got := stranded(st.Relink(), s, s.GetDisks()[1]); len(got) != c.stuck {
				t.Errorf("%s: stranded = %v, want %d volumes", name, got, c.stuck)
			}
		}
	}
}
