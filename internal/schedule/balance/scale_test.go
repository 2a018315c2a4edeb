package balance_test

import (
	"fmt"
	"syscall"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/schedule/balance"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/test/sim"
)

// BenchmarkStep measures how long one search step keeps the leader busy in a cluster of 5,000
// servers. It covers three cases: a balanced cluster, a newly added rack, and a newly added rack
// whose uplink reaches its limit early, so that most candidates are rejected.
func BenchmarkStep(b *testing.B) {
	const servers = 5000
	st := sim.SyntheticState(servers, 250).Relink()
	for id := range st.Servers.All() {
		u := &argonv1.Usage{}
		for m := range st.MachinesOn(id) {
			u.Workloads = append(u.Workloads, &argonv1.WorkloadUsage{MachineId: m.GetMeta().GetId(), MemoryBytes: 2 << 30, NetworkBytesPerSecond: 1e6})
		}
		st.Usage.Put(id, u)
	}
	for _, c := range []struct{ added, link int }{{0, 8}, {40, 100}, {40, 1}} {
		b.Run(fmt.Sprintf("added=%d/link=%d", c.added, c.link), func(b *testing.B) {
			grown := st.Clone()
			for i := range c.added {
				s, id := proto.CloneOf(st.Servers.Get(sim.ID("s", 0))), sim.ID("s", servers+i)
				s.Meta, s.Zone = &argonv1.Meta{Id: id, Name: id}, "new"
				grown.Servers.Put(id, s)
				grown.Leases.Put(id, &argonv1.Lease{ServerId: id})
			}
			l := placement.NewLedger(grown)
			l.Settle()
			var s balance.Search
			found, began := 0, cpuMillis(b)
			for b.Loop() {
				moves, _ := s.Step(l.Fork(), balance.Options{MaxMoves: servers / 8, Replicas: true, Limits: balance.Limits{PerServer: 2, PerLink: c.link}})
				found += len(moves)
			}
			b.ReportMetric((cpuMillis(b)-began)/float64(b.N), "cpu-ms/op")
			b.ReportMetric(float64(found)/float64(b.N), "moves/op")
		})
	}
}

// cpuMillis returns the CPU time used by this process, in milliseconds.
func cpuMillis(b *testing.B) float64 {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e6
}
