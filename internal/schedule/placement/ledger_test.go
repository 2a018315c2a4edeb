package placement

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// After any sequence of changes, a ledger matches a new one built from the resulting state.
func TestLedgerMatchesRebuild(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := newFixture()
		names := []string{"a", "b", "c"}
		for _, s := range names {
			f.server(s, "")
		}
		server := rapid.SampledFrom(append([]string{""}, names...))
		recorded := f.now().Clone()
		l := NewLedger(recorded.Clone())
		for range rapid.IntRange(1, 20).Draw(t, "changes") {
			id := rapid.SampledFrom([]string{"x", "y"}).Draw(t, "id")
			size := rapid.Uint64Range(1, 5).Draw(t, "size") * gib
			switch rapid.IntRange(0, 7).Draw(t, "change") {
			case 0:
				m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id}, Spec: &argonv1.MachineSpec{MemoryBytes: size, Cpus: 1}, Assignment: &catalogv1.Assignment{ServerId: server.Draw(t, "on")}}
				if to := server.Draw(t, "to"); to != "" {
					m.Assignment.Migration = &argonv1.Migration{ToServerId: to}
				}
				l.PutMachine(m)
			case 1:
				l.DeleteMachine(l.st.Machines.Get(id))
			case 2:
				v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: id, Name: id}, SizeBytes: size, Epoch: 1}
				for i, s := range names {
					if rapid.Bool().Draw(t, "replica") {
						v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i), ServerId: s, State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC})
					}
				}
				l.PutVolume(v)
			case 3:
				l.DeleteVolume(l.st.Volumes.Get(id))
			case 4:
				l.PutImage(&catalogv1.Image{Meta: &argonv1.Meta{Id: id, Name: id}, SizeBytes: size, Copies: []*argonv1.ImageCopy{{ServerId: server.Draw(t, "copy")}}})
			case 5:
				l.DeleteImage(l.st.Images.Get(id))
			case 6: // the changes are discarded, and a server gains or loses its lease
				s := rapid.SampledFrom(names).Draw(t, "server")
				if recorded = recorded.Clone(); recorded.Leases.Has(s) {
					recorded.Leases.Delete(s)
				} else {
					recorded.Leases.Put(s, &argonv1.Lease{ServerId: s})
				}
				l.Follow(recorded.Clone(), slices.Values([]string{s}))
			case 7:
				l = l.Fork()
			}
			got, want := l.candidates(), NewLedger(l.st).candidates()
			if !slices.Equal(got, want) {
				t.Fatalf("candidates = %v, want %v", got, want)
			}
		}
	})
}

// BenchmarkPlace places unconstrained workloads one at a time on 5,000 servers.
func BenchmarkPlace(b *testing.B) {
	f := newFixture()
	for i := range 5000 {
		record.SetCapability(f.server(fmt.Sprintf("s%04d", i), fmt.Sprintf("hall-%d/rack-%d", i/1000, i/40)), record.CapContainers, true)
	}
	for name, app := range map[string]string{"machines": "", "copies": "g"} {
		b.Run(name, func(b *testing.B) {
			l, n := NewLedger(f.now().Clone()), 0
			for b.Loop() {
				id, err := l.Place(Demand{Need: Need{MemoryBytes: 100 * mib}, App: app})
				if err != nil {
					b.Fatal(err)
				}
				m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: fmt.Sprint(n)}, Spec: &argonv1.MachineSpec{MemoryBytes: 100 * mib}, Assignment: &catalogv1.Assignment{ServerId: id}}
				if app != "" {
					m.Kind, m.InstanceOf = record.KindContainer, &argonv1.InstanceOf{AppId: app}
				}
				l.PutMachine(m)
				n++
			}
		})
	}
}

// The incrementally computed crowding score, which measures how many members of a group share a
// zone, matches the result of record.Crowding.
func TestCrowding(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		zone := rapid.SampledFrom([]string{"", "a", "b", "a/1", "a/2", "b/1", "a/1/x", "a/1/y", "a/1/x/2/3", "a/1/x/2/4"})
		others := rapid.SliceOfN(zone, 0, 6).Draw(t, "others")
		s := spread{zones: &zones{}}
		for _, o := range others {
			s.add(s.zones.number(o), 1)
		}
		for range 3 {
			z := zone.Draw(t, "zone")
			if got, want := s.crowding(s.zones.number(z)), record.Crowding(z, others); got != want {
				t.Fatalf("crowding = %x, want %x", got, want)
			}
		}
	})
}

// A migration starts the recorded guest, whatever the spec says.
func TestNeedCoversTheRecordedGuest(t *testing.T) {
	need := NeedOf(&catalogv1.Machine{
		Spec:       &argonv1.MachineSpec{MemoryBytes: 1 << 30},
		Assignment: &catalogv1.Assignment{ServerId: "a", ActiveHardware: &argonv1.Hardware{MemoryBytes: 8 << 30}},
	})
	if need.MemoryBytes != 8<<30 {
		t.Errorf("got %d bytes", need.MemoryBytes)
	}
}
