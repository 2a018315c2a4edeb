package bench_test

import (
	"flag"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/test/sim"
)

var (
	largest  = flag.Int("largest", 5000, "number of servers in the largest cluster that BenchmarkScale and BenchmarkCluster simulate")
	level    = flag.Int("level", int(slog.LevelError), "slog level of BenchmarkCluster; 0 logs everything except debug messages")
	steps    = flag.String("steps", "rest,leader,loss,rack,restart,join,real", "steps of BenchmarkCluster; also available are stall and, with several voters, faults")
	lease    = flag.Duration("lease", 0, "lease TTL in BenchmarkCluster and BenchmarkLosses; 0 means the default TTL, or 6s above 1,000 servers")
	voters   = flag.Int("voters", 1, "number of voters in BenchmarkCluster")
	confine  = flag.Bool("confined", false, "run the workloads of BenchmarkCluster and BenchmarkFailover on servers without the vote role")
	separate = flag.Bool("separate", false, "run the voter of BenchmarkCluster in a process of its own")
	unshared = flag.Bool("unshared", false, "give each server of BenchmarkCluster its own connections, as confined servers have")
	profiles = flag.String("profiles", "", "a directory for CPU profiles of BenchmarkCluster's steps")
)

// BenchmarkScale measures the planning functions on clusters that exist only as records, with 20
// machines and 40 two-replica volumes per server. All machines are in one network.
func BenchmarkScale(b *testing.B) {
	for _, n := range []int{50, 500, 5000} {
		if n > *largest {
			continue
		}
		empty := heap()
		st := sim.SyntheticState(n, sim.MachinesEach*n)
		held := heap() - empty
		b.Run(fmt.Sprintf("servers=%d/change", n), func(b *testing.B) {
			m := st.Machines.Get(sim.ID("m", 0))
			for b.Loop() {
				next := st.Clone()
				next.Machines.Put(m.GetMeta().GetId(), m)
			}
			b.ReportMetric(float64(held)/(1<<20), "MiB-held")
		})
		for who, machine := range map[string]int{"other": 1, "own": 0} { // machine 0 is on server 0
			b.Run(fmt.Sprintf("servers=%d/agent/%s", n, who), func(b *testing.B) {
				interest := catalog.NewInterest(sim.ID("s", 0))
				interest.Concerned(st, catalog.Changes{All: true})
				changes := catalog.Changes{Refs: map[catalog.Ref]struct{}{{Kind: catalog.KindMachine, ID: sim.ID("m", machine)}: {}}}
				for b.Loop() {
					if interest.Concerned(st, changes) != (who == "own") {
						b.Fatal("Concerned must report only changes to this server's machines")
					}
				}
			})
		}
		b.Run(fmt.Sprintf("servers=%d/networks/changed", n), func(b *testing.B) {
			was := st.Machines.Get(sim.ID("m", 1))
			is := proto.CloneOf(was)
			is.Status = &catalogv1.MachineStatus{Reason: "new"}
			for b.Loop() {
				if layout.ChangedBy([]layout.Network{{ID: sim.ID("n", 0)}}, sim.ID("s", 0), was, is) {
					b.Fatal("a status change altered the network layout")
				}
			}
		})
		b.Run(fmt.Sprintf("servers=%d/networks/moved", n), func(b *testing.B) {
			for b.Loop() {
				if list := layout.Of(st, sim.ID("s", 0)); len(list) != 1 || len(list[0].Members) != 20*n {
					b.Fatal("the network does not contain all machines")
				}
			}
		})
		b.Run(fmt.Sprintf("servers=%d/place", n), func(b *testing.B) {
			m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "new", Name: "new"}, Spec: &argonv1.MachineSpec{MemoryBytes: 1 << 30, Cpus: 1}}
			l := placement.NewLedger(st.Clone()) // the API's and the leader's ledgers are kept up to date incrementally
			if _, err := workload.Place(l, m); err != nil {
				b.Fatal(err)
			}
			for b.Loop() {
				if _, err := workload.Place(l.ForkTo(st), m); err != nil {
					b.Fatal(err)
				}
			}
		})
		for _, lost := range []int{0, 1, 100} {
			if lost*4 > n {
				continue
			}
			b.Run(fmt.Sprintf("servers=%d/lost=%d", n, lost), func(b *testing.B) { planLosses(b, st, lost) })
		}
	}
}

// planLosses measures the leader's planning pass right after some servers are lost. The measured
// pass is not the leader's first.
func planLosses(b *testing.B, st *catalog.State, lost int) {
	now := time.Now()
	alive := controller.Observation{}.Observe(st, now.Add(-time.Hour))
	after, changes := st.Clone(), catalog.Changes{Refs: map[catalog.Ref]struct{}{}}
	for i := range lost {
		after.Leases.Delete(sim.ID("s", i))
		changes.Refs[catalog.Ref{Kind: catalog.KindLease, ID: sim.ID("s", i)}] = struct{}{}
	}
	p := controller.NewPlanner()
	p.Plan(st, catalog.Changes{All: true}, now, alive)
	runtime.GC() // collect the garbage from building the cluster
	for b.Loop() {
		seen := alive.Observe(after, now)
		placed := 0
		for _, a := range p.Plan(after, changes, now, seen) {
			if strings.Contains(a.Why, "is placed on") {
				placed++
			}
		}
		if placed != 20*lost {
			b.Fatalf("lost %d servers and placed %d machines, want 20 per server", lost, placed)
		}
		b.StopTimer()
		p.Plan(st, changes, now, alive)
		b.StartTimer()
	}
}

// heap returns the heap memory in use, in bytes.
func heap() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
