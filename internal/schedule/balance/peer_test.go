package balance

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// BenchmarkPeers balances simulated clusters and compares the result with Ganeti's hbal (Debian's
// ganeti-htools) and Proxmox. The clusters follow Ganeti's model: each machine has one disk
// replicated on two servers and runs on one of them. The Proxmox balancer moves only machines and
// assumes external storage.
func BenchmarkPeers(b *testing.B) {
	hbal, err := exec.LookPath("hbal")
	if err != nil {
		b.Skip("no hbal: install ganeti-htools")
	}
	for _, c := range []struct{ servers, added, each int }{{3, 2, 8}, {20, 0, 10}, {20, 5, 10}} {
		b.Run(fmt.Sprintf("%d+%d", c.servers, c.added), func(b *testing.B) {
			w := comparisonCluster(c.servers, c.added, c.each)
			before := w.peerScore()
			theirs, moves := w.hbal(b, hbal)
			b.Logf("| %d servers, %d added | %.1f | | |", c.servers, c.added, before)
			b.Logf("| … hbal | %.1f | %d machines, %d replicas | %s |", theirs.peerScore(), moves.machines, moves.replicas, size(moves.bytes))
			their := comparisonCluster(c.servers, c.added, c.each)
			moved := their.proxmox()
			b.Logf("| … Proxmox | %.1f | %d machines | |", their.peerScore(), moved)
			var own moveCost
			for {
				found := Find(w.ledger(), all(10))
				if len(found) == 0 {
					break
				}
				for _, m := range found {
					w.apply(m)
					own.add(m)
				}
			}
			b.Logf("| … Argon | %.1f | %d machines, %d replicas | %s |", w.peerScore(), own.machines, own.replicas, size(own.bytes))
			b.ReportMetric(0, "ns/op")
		})
	}
}

// proxmox emulates the Proxmox VE 9.2 scheduler (proxmox-resource-scheduling, scheduler.rs): it
// repeatedly performs the migration that minimizes the load imbalance. A server's load is the mean
// of its CPU and memory utilization. Unlike the original, the emulation has no thresholds: it also
// runs when the imbalance is below 30%, and also makes moves that improve it by less than 10%.
func (w testCluster) proxmox() (moved int) {
	for {
		st := w.Relink()
		loads := map[string]float64{}
		share := func(m *catalogv1.Machine, on string) float64 {
			have := st.Servers.Get(on).GetCapacity()
			return (float64(m.GetSpec().GetCpus())/float64(have.GetCpus()) + float64(m.GetSpec().GetMemoryBytes())/float64(have.GetMemoryBytes())) / 2
		}
		for id := range st.Servers.All() {
			loads[id] = 0
			for m := range st.MachinesOn(id) {
				loads[id] += share(m, id)
			}
		}
		now := imbalance(loads)
		best, found := now, Move{}
		for _, m := range st.Machines.All() {
			from := m.GetAssignment().GetServerId()
			for to := range st.Servers.All() {
				after := maps.Clone(loads)
				after[from] -= share(m, from)
				after[to] += share(m, to)
				if then := imbalance(after); to != from && then < best {
					best, found = then, Move{Machine: m, From: from, To: to}
				}
			}
		}
		if found.Machine == nil {
			return moved
		}
		w.apply(found)
		moved++
	}
}

// imbalance is the coefficient of variation of the loads.
func imbalance(loads map[string]float64) float64 {
	var sum, squares float64
	for _, l := range loads {
		sum += l
		squares += l * l
	}
	mean := sum / float64(len(loads))
	return math.Sqrt(max(0, squares/float64(len(loads))-mean*mean)) / mean
}

// moveCost is the total cost of a set of moves.
type moveCost struct {
	machines, replicas int
	bytes              uint64
}

func (e *moveCost) add(m Move) {
	if m.Machine != nil {
		e.machines++
	} else {
		e.replicas++
	}
	e.bytes += m.Bytes
}

func size(bytes uint64) string { return fmt.Sprintf("%d GiB", bytes>>30) }

// comparisonCluster returns a cluster with randomly placed machines of different sizes. It then
// adds the requested number of empty servers.
func comparisonCluster(servers, added, each int) testCluster {
	w, r := newTestCluster(), rand.New(rand.NewPCG(1, uint64(servers)))
	name := func(i int) string { return fmt.Sprintf("s%03d", i) }
	for i := range servers + added {
		w.server(name(i), "")
	}
	for i := range servers * each {
		on := r.Perm(servers)[:2]
		id := fmt.Sprintf("m%04d", i)
		w.volume("v"+id, uint64(10+r.IntN(60))*gib, name(on[0]), name(on[1]))
		w.machine(id, name(on[0]), uint64(1+r.IntN(6))*gib, "v"+id)
	}
	return w
}

// hbal balances the cluster with Ganeti's hbal and returns the result and its cost.
func (w testCluster) hbal(b *testing.B, path string) (after testCluster, e moveCost) {
	b.Helper()
	const mib = 1 << 20
	st := w.Relink()
	text := "g|u|preferred||\n\n"
	for id, s := range st.Servers.All() {
		var memory uint64
		for m := range st.MachinesOn(id) {
			memory += m.GetSpec().GetMemoryBytes()
		}
		have := s.GetCapacity()
		text += fmt.Sprintf("%s|%d|0|%d|%d|%d|%d|N|u|1||N|0|1|1.0\n", id, have.GetMemoryBytes()/mib, (have.GetMemoryBytes()-memory)/mib,
			have.GetDiskBytes()/mib, (have.GetDiskBytes()-s.GetUsed().GetDiskBytes())/mib, have.GetCpus())
	}
	text += "\n"
	for id, m := range st.Machines.All() {
		v := st.Volumes.Get("v" + id)
		text += fmt.Sprintf("%s|%d|%d|1|running|Y|%s|%s|drbd||1|1|N\n", id, m.GetSpec().GetMemoryBytes()/mib, v.GetSizeBytes()/mib,
			m.GetAssignment().GetServerId(), v.GetReplicas()[1].GetServerId())
	}
	text += "\n\n|128,1,1024,1,1,1|128,1,1024,1,1,1;65536,16,1048576,16,8,12|drbd|4.0|32.0\n"
	file := filepath.Join(b.TempDir(), "cluster")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		b.Fatal(err)
	}
	if out, err := exec.CommandContext(b.Context(), path, "-t", file, "-S", file).CombinedOutput(); err != nil {
		b.Fatalf("hbal: %v: %s", err, out)
	}
	saved, err := os.ReadFile(file + ".balanced")
	if err != nil {
		b.Fatal(err)
	}
	after = newTestCluster()
	for id := range st.Servers.All() {
		after.server(id, "")
	}
	for line := range strings.Lines(string(saved)) {
		f := strings.Split(line, "|")
		if len(f) < 9 || f[8] != "drbd" {
			continue
		}
		e.compare(st.Machines.Get(f[0]), st.Volumes.Get("v"+f[0]), f[6], f[7])
		memory, _ := strconv.ParseUint(f[1], 10, 64)
		disk, _ := strconv.ParseUint(f[2], 10, 64)
		after.volume("v"+f[0], disk*mib, f[6], f[7])
		after.machine(f[0], f[6], memory*mib, "v"+f[0])
	}
	return after, e
}

// compare adds to e the cost of moving a machine and its disk from their original servers to the
// given primary and secondary servers.
func (e *moveCost) compare(m *catalogv1.Machine, v *catalogv1.Volume, primary, secondary string) {
	had := []string{v.GetReplicas()[0].GetServerId(), v.GetReplicas()[1].GetServerId()}
	for _, id := range []string{primary, secondary} {
		if !slices.Contains(had, id) {
			e.replicas++
			e.bytes += v.GetSizeBytes()
		}
	}
	if m.GetAssignment().GetServerId() != primary {
		e.machines++
		e.bytes += m.GetSpec().GetMemoryBytes()
	}
}

// peerScore sums the standard deviations of the utilizations that the other balancers consider too.
func (w testCluster) peerScore() float64 {
	var cpus, memory, disk []placement.Load
	for _, l := range w.ledger().Loads() {
		cpus = append(cpus, placement.Load{Runs: true, CPUs: l.CPUs})
		memory = append(memory, placement.Load{Runs: true, Memory: l.Memory})
		disk = append(disk, placement.Load{Runs: true, Disk: l.Disk})
	}
	return Score(cpus) + Score(memory) + Score(disk)
}
