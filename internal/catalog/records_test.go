package catalog

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestStatesAreImmutable builds a series of states, each cloned from the previous one, and checks
// them against a model made of plain maps. The secondary index must be correct, and earlier states
// must not change.
func TestStatesAreImmutable(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		id := rapid.SampledFrom([]string{"a", "b", "c", "d", "e"})
		server := rapid.SampledFrom([]string{"", "s1", "s2", "s3"})
		type shown struct {
			st   *State
			want map[string]*catalogv1.Machine
		}
		all := []shown{{NewState(), map[string]*catalogv1.Machine{}}}
		for range rapid.IntRange(1, 30).Draw(t, "states") {
			last := all[len(all)-1]
			next := shown{last.st.Clone(), map[string]*catalogv1.Machine{}}
			for k, m := range last.want {
				next.want[k] = m
			}
			for range rapid.IntRange(1, 3).Draw(t, "changes") {
				k := id.Draw(t, "id")
				if rapid.Bool().Draw(t, "gone") {
					next.st.Machines.Delete(k)
					delete(next.want, k)
					continue
				}
				m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: k, Name: "n" + k}, Assignment: &catalogv1.Assignment{ServerId: server.Draw(t, "on")}, Spec: &argonv1.MachineSpec{VolumeIds: []string{id.Draw(t, "disk")}}}
				next.st.Machines.Put(k, m)
				next.want[k] = m
			}
			all = append(all, next)
		}
		for i, s := range all {
			for _, on := range []string{"s1", "s2", "s3"} {
				var want []*catalogv1.Machine
				for _, k := range []string{"a", "b", "c", "d", "e"} {
					if m := s.want[k]; m.GetAssignment().GetServerId() == on {
						want = append(want, m)
					}
				}
				if got := slices.Collect(s.st.MachinesOn(on)); !slices.Equal(got, want) {
					t.Fatalf("state %d: machines on %s = %v, want %v", i, on, got, want)
				}
			}
			for k, m := range s.want {
				if s.st.Machines.Get(k) != m || Named(&s.st.Machines, "n"+k) != m {
					t.Fatalf("state %d: wrong record for machine %s", i, k)
				}
			}
			if s.st.Machines.Len() != len(s.want) {
				t.Fatalf("state %d has %d machines, want %d", i, s.st.Machines.Len(), len(s.want))
			}
		}
	})
}

// TestConcurrentClone relies on the race detector to check that Clone does not write to its source.
func TestConcurrentClone(t *testing.T) {
	st := NewState()
	for i := range 200 {
		id := fmt.Sprint(i)
		st.Machines.Put(id, &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id}, Assignment: &catalogv1.Assignment{ServerId: "s"}})
	}
	done := make(chan int)
	for range 4 {
		go func() {
			own := st.Clone()
			for i := range 200 {
				own.Machines.Delete(fmt.Sprint(i))
			}
			done <- len(slices.Collect(st.MachinesOn("s"))) + own.Machines.Len()
		}()
	}
	for range 4 {
		if got := <-done; got != 200 {
			t.Errorf("got %d machines, want 200", got)
		}
	}
}

// BenchmarkChange measures how long a view takes to apply a change to one record, for different
// numbers of machines.
func BenchmarkChange(b *testing.B) {
	for _, n := range []int{1_000, 10_000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			st := NewState()
			for i := range n {
				id := fmt.Sprintf("%026d", i)
				st.Machines.Put(id, &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: "web-" + id}, Assignment: &catalogv1.Assignment{ServerId: fmt.Sprint(i % (n / 20))}})
			}
			m := st.Machines.Get(fmt.Sprintf("%026d", n/2))
			b.ReportAllocs()
			for b.Loop() {
				st = st.Clone()
				st.Machines.Put(m.GetMeta().GetId(), m)
			}
		})
	}
}
