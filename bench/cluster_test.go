package bench_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/sim"
)

// BenchmarkCluster runs clusters of simulated servers (test/sim) and prints their resource usage
// and recovery times.
func BenchmarkCluster(b *testing.B) {
	for _, n := range []int{50, 500, 5000} {
		if n > *largest {
			continue
		}
		b.Run(fmt.Sprintf("servers=%d", n), func(b *testing.B) {
			for b.Loop() {
				runCluster(b, n)
			}
		})
	}
}

// scaleRun is a benchmark run against one cluster.
type scaleRun struct {
	*sim.World
	b       *testing.B
	ctx     context.Context
	servers int
}

func runCluster(b *testing.B, n int) {
	ctx, cancel := context.WithTimeout(b.Context(), 20*time.Minute)
	defer cancel()
	settings := &argonv1.Settings{}
	if n > 1000 { // as docs/how-to/scaling.md advises
		settings.Lease = durationpb.New(6 * time.Second)
		if *separate || !stepSelected("stall") { // recovery must not depend on tuning the voter's collector
			reduceGCPauses(b)
		}
	}
	if *lease != 0 {
		settings.Lease = durationpb.New(*lease)
	}
	if stepSelected("real") {
		harness.Binary(b) // build now, so that the build does not starve lease renewals of CPU
	}
	began := time.Now()
	w, err := sim.Start(ctx, sim.Options{
		Dir: b.TempDir(), Network: "127.77.2.", Servers: n, Agents: min(50, 50_000/n), Voters: *voters, Settings: settings,
		Confined: *confine, Unshared: *unshared, SeparateVoter: *separate,
		Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.Level(*level)})),
	})
	must(b, err)
	defer w.Close()
	r := scaleRun{w, b, ctx, n}
	r.row("simulated cluster started; leases lost during startup", "%.0f s; %d", time.Since(began).Seconds(), w.Lapses())
	if *separate && (*voters > 1 || stepSelected("rest") || stepSelected("rack")) {
		b.Fatal("-separate supports one voter, and neither of the steps rest and rack")
	}
	time.Sleep(10*time.Second + r.GracePeriod()) // The leader finishes its initial plans, and stops waiting for late servers.
	if stepSelected("rest") {
		r.measureIdle()
	}
	if *voters > 1 {
		r.step("leader", r.loseLeader)
		r.step("faults", r.faults)
	} else {
		r.step("loss", r.loseServers)
		r.step("rack", r.loseRack)
		r.step("restart", r.restart)
		r.step("join", r.join)
		r.step("real", r.realServer)
	}
	r.step("stall", r.stall)
	if must(b, w.Check()); *separate {
		return
	}
	heap, collection := w.VoterHeap()
	r.row("voter heap in use; GC duration", "%d MiB; %.1f s", heap>>20, collection.Seconds())
}

// reduceGCPauses makes garbage collections rare and short. The simulation runs thousands of servers
// in one process, so a collection scans the memory of all of them and pauses them all at once. On a
// busy host, that pause can outlast a lease. Collection is therefore deferred until two thirds of
// the host's memory is in use, and that memory is backed by huge pages.
func reduceGCPauses(b *testing.B) {
	var host unix.Sysinfo_t
	must(b, unix.Sysinfo(&host))
	heapLimit := int64(host.Totalram) * int64(host.Unit) * 2 / 3
	_ = unix.Madvise(make([]byte, heapLimit), unix.MADV_HUGEPAGE) // the hint persists when the heap reuses the range
	debug.FreeOSMemory()
	percent, limit := debug.SetGCPercent(-1), debug.SetMemoryLimit(heapLimit)
	b.Cleanup(func() { debug.SetGCPercent(percent); debug.SetMemoryLimit(limit) })
}

// row prints a result immediately, because the largest cluster takes minutes.
func (r scaleRun) row(what, format string, args ...any) {
	fmt.Fprintf(os.Stderr, "| %d | %s | %s |\n", r.servers, what, fmt.Sprintf(format, args...))
}

func stepSelected(step string) bool { return slices.Contains(strings.Split(*steps, ","), step) }

func (r scaleRun) step(name string, do func()) {
	if !stepSelected(name) {
		return
	}
	if *profiles != "" {
		var profile bytes.Buffer
		must(r.b, pprof.StartCPUProfile(&profile))
		defer func() { pprof.StopCPUProfile(); r.saveProfile(name, profile.Bytes()) }()
	}
	before, _ := r.Lapses(), r.Margin()
	do()
	if name == "loss" && r.Lapses() > before {
		r.b.Errorf("the failure has spread: live servers have lost %d leases", r.Lapses()-before)
	}
	r.row("… leases lost by live servers; minimum remaining lease time", "%d; %.1f s", r.Lapses()-before, r.Margin().Seconds())
}

func (r scaleRun) saveProfile(name string, profile []byte) {
	if *profiles != "" {
		must(r.b, os.WriteFile(filepath.Join(*profiles, fmt.Sprintf("%s-%d.pprof", name, r.servers)), profile, 0o644))
	}
}

func (r scaleRun) measureIdle() {
	r.row("first plan of a new leader", "%.2f s", r.FirstPlan().Seconds())
	load, err := r.Measure(r.ctx, 20*time.Second)
	must(r.b, err)
	r.saveProfile("rest", load.Profile)
	r.row("idle: etcd and the leader", "%.2f cores", load.Voters)
	r.row("idle: relays", "%.2f cores", load.Relays)
	r.row("idle: simulated servers; shared Go runtime", "%.2f; %.2f cores", load.Servers, load.Rest)
	r.row("idle: writes", "%.0f/s", load.Writes)
	for _, kind := range slices.Sorted(maps.Keys(load.Keys)) {
		r.row("… changes under "+kind, "%.0f/s", load.Keys[kind])
	}
	load, err = r.MeasureLeases(r.ctx, 10*time.Second)
	must(r.b, err)
	r.row("leases only: etcd and the leader", "%.2f cores", load.Voters)
	size, err := r.CatalogSize(r.ctx)
	must(r.b, err)
	r.row("catalog size in etcd", "%d MiB", size>>20)
	volumes, networks := r.Peers()
	r.row("maximum peers per server: volumes; networks", "%d; %d", volumes, networks)
}

func (r scaleRun) reportTimeUntil(began time.Time, what string, good func(sim.Tally) bool) {
	ctx, cancel := context.WithTimeout(r.ctx, 2*time.Minute)
	defer cancel()
	at, err := r.Until(ctx, what, good)
	if err != nil {
		r.b.Fatalf("%v; live servers lost %d leases", err, r.Lapses())
	}
	r.row(what, "%.1f s, at most %d writes/s", at.Sub(began).Seconds(), r.Peak())
}

// loseServers kills the servers of several racks. One of the killed servers is a relay.
func (r scaleRun) loseServers() {
	lost := sim.Servers(max(0, catalog.DesiredRelays(r.servers+*voters)-1), min(100, r.servers/10))
	r.Peak()
	began := time.Now()
	r.Kill(lost...)
	r.reportTimeUntil(began, fmt.Sprintf("%d servers lost: all machines reassigned", len(lost)), sim.Tally.Placed)
	r.reportTimeUntil(began, "… all machines running", sim.Tally.Up)
	began = time.Now()
	r.Restore(lost...)
	r.reportTimeUntil(began, "… servers return together: all replicas in sync", sim.Tally.Healthy)
	must(r.b, r.WaitForSteadyState(r.ctx))
}

// loseRack keeps a rack down until its replicas have been rebuilt elsewhere. Simulated time is
// accelerated, because the rebuild would otherwise take hours.
func (r scaleRun) loseRack() {
	rack := sim.Servers(r.servers-sim.RackOf(r.servers), sim.RackOf(r.servers))
	r.Peak()
	began := time.Now()
	r.Kill(rack...)
	r.reportTimeUntil(began, fmt.Sprintf("rack of %d permanently lost: all machines running", len(rack)), sim.Tally.Up)
	r.Compress(60)
	r.reportTimeUntil(time.Now(), "… all replicas rebuilt, at 60x simulated time", sim.Tally.Healthy)
	r.Compress(1)
	began = time.Now()
	r.Restore(rack...)
	must(r.b, r.WaitForSteadyState(r.ctx))
	r.row("… the rack returns after all", "%.1f s, at most %d writes/s", time.Since(began).Seconds(), r.Peak())
}

// faults injects the same faults as sim's TestFaults, in a cluster large enough that the leader can
// be killed partway through applying a plan.
func (r scaleRun) faults() {
	if *voters > 3 {
		must(r.b, r.KillVoter(r.ctx))
	}
	n := r.servers / 10
	lost, others, homeless := sim.Servers(r.servers-n, n), sim.Servers(0, r.servers-n), 0
	began := time.Now()
	r.Kill(lost...)
	_, err := r.Until(r.ctx, "the leader has started reassigning machines", func(now sim.Tally) bool { homeless = now.Unplaced; return homeless < n*sim.MachinesEach })
	must(r.b, err)
	_, err = r.KillLeader(r.ctx)
	must(r.b, err)
	r.reportTimeUntil(began, fmt.Sprintf("%d servers lost, then the leader with %d machines unassigned: all running", n, homeless), sim.Tally.Up)
	must(r.b, r.Flap(r.ctx, others, n, 5))
	must(r.b, r.CutSome(r.ctx, others, r.servers/2, 2*r.Lease()))
	began = time.Now()
	r.Restore(lost...)
	must(r.b, r.WaitForSteadyState(r.ctx))
	r.row("10% of servers flapped, half partitioned: cluster healthy", "%.1f s", time.Since(began).Seconds())
}

// stall stalls all voters for 30 seconds, so that every server loses its lease. It fails if a
// machine restarts.
func (r scaleRun) stall() {
	before := r.GuestStarts()
	must(r.b, r.Stall(r.ctx, 30*time.Second))
	began := time.Now()
	ctx, cancel := context.WithTimeout(r.ctx, 5*time.Minute)
	defer cancel()
	err := r.WaitForSteadyState(ctx)
	took := time.Since(began)
	if err == nil {
		time.Sleep(3 * r.Lease()) // the load of the recovery could make more leases expire
		err = r.WaitForSteadyState(ctx)
	}
	restarted := r.GuestStarts() - before
	if err != nil || restarted > 0 {
		r.b.Fatalf("after the stall, %d machines restarted and %d leases were lost in total; error: %v", restarted, r.Lapses(), err)
	}
	r.row("all voters stalled for 30 s: all machines resumed; machines restarted", "%.1f s; %d", took.Seconds(), restarted)
}

func (r scaleRun) restart() {
	began, run, together := time.Now(), r.GuestStarts(), min(max(1, r.servers/50), 50)
	all := sim.Servers(0, r.servers)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] }) // the first servers are the relays
	for ids := range slices.Chunk(all, together) {
		must(r.b, r.Restart(r.ctx, ids...))
	}
	must(r.b, r.WaitForSteadyState(r.ctx))
	r.row(fmt.Sprintf("all servers restarted, %d at a time", together), "%.0f s, %d machines restarted", time.Since(began).Seconds(), r.GuestStarts()-run)
}

func (r scaleRun) join() {
	began, n := time.Now(), r.servers/10
	const together = 5
	for range n / together {
		must(r.b, r.Join(r.ctx, together))
	}
	r.row(fmt.Sprintf("%d servers join, %d at a time", n, together), "%.1f s", time.Since(began).Seconds())
}

func (r scaleRun) loseLeader() {
	took, err := r.KillLeader(r.ctx)
	must(r.b, err)
	r.row("leader lost: time to election; then time to first plan", "%.1f; %.1f s", took.Elected.Seconds(), took.Planned.Seconds())
}

// realServer adds a real argon daemon without workloads to the simulated cluster, and then makes it
// a relay that no other server reads from. It measures the CPU and memory that the daemon's
// background loops need for a catalog of this size.
func (r scaleRun) realServer() {
	c := harness.Up(r.b, devcluster.Options{Servers: 1, Unformed: true})
	s := c.S(1)
	defer func() { must(r.b, s.Kill(r.ctx)) }()
	address, token, err := r.Invite(r.ctx, 1)
	must(r.b, err)
	joined, err := c.API(s).Cluster.Join(r.ctx, &argonv1.JoinRequest{Address: address, Token: token, ServerName: "real", Witness: true})
	must(r.b, err)
	measure := func(what string) {
		const wait = 15 * time.Second
		time.Sleep(2 * wait)
		before, _ := cost(r.b, s)
		time.Sleep(wait)
		after, memory := cost(r.b, s)
		r.row(what, "%.2f cores, %d MiB", (after-before).Seconds()/wait.Seconds(), memory>>20)
	}
	measure("one real server")
	relay, err := r.MakeRelay(r.ctx, joined.GetServer().GetMeta().GetId())
	must(r.b, err)
	if relay {
		measure("… as a relay")
	}
}

func TestMain(m *testing.M) {
	sim.RunVoterProcess()
	m.Run()
}
