package bench_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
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
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/sim"
)

// BenchmarkCluster runs whole clusters of made-up servers (test/sim) and prints what they cost,
// and how soon they are again what they should be.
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

// scaleRun is one cluster's.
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
		spareCollections(b)
	}
	if *lease != 0 {
		settings.Lease = durationpb.New(*lease)
	}
	if wanted("real") {
		harness.Binary(b) // not while leases need the processors
	}
	began := time.Now()
	w, err := sim.Start(ctx, sim.Options{
		Dir: b.TempDir(), Network: "127.77.2.", Servers: n, Agents: min(50, 50_000/n), Voters: *voters, Settings: settings,
		Confined: *confine, Unshared: *unshared,
		Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.Level(*level)})),
	})
	must(b, err)
	defer w.Close()
	r := scaleRun{w, b, ctx, n}
	r.row("made up; leases lost by that", "%.0f s; %d", time.Since(began).Seconds(), w.Lapses())
	if wanted("rest") {
		r.atRest()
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
		r.step("stall", r.stall)
	}
	must(b, w.Check())
	heap, collection := w.VoterHeap()
	r.row("memory that a voter has in use; a collection of it", "%d MiB; %.1f s", heap>>20, collection.Seconds())
}

// spareCollections makes Go's collections rare and short. Here one goes through what would be the memory of
// thousands of hosts, and all of them stand still for it at once: on a busy host for longer than a lease allows.
// So it waits until two thirds of the host's memory are used, and those are in huge pages.
func spareCollections(b *testing.B) {
	var host unix.Sysinfo_t
	must(b, unix.Sysinfo(&host))
	room := int64(host.Totalram) * int64(host.Unit) * 2 / 3
	_ = unix.Madvise(make([]byte, room), unix.MADV_HUGEPAGE) // a hint, which stays when the heap uses that again
	debug.FreeOSMemory()
	percent, limit := debug.SetGCPercent(-1), debug.SetMemoryLimit(room)
	b.Cleanup(func() { debug.SetGCPercent(percent); debug.SetMemoryLimit(limit) })
}

// row prints at once: the largest cluster takes minutes.
func (r scaleRun) row(what, format string, args ...any) {
	fmt.Fprintf(os.Stderr, "| %d | %s | %s |\n", r.servers, what, fmt.Sprintf(format, args...))
}

func wanted(step string) bool { return slices.Contains(strings.Split(*steps, ","), step) }

func (r scaleRun) step(name string, do func()) {
	if !wanted(name) {
		return
	}
	if *profiles != "" {
		var profile bytes.Buffer
		must(r.b, pprof.StartCPUProfile(&profile))
		defer func() { pprof.StopCPUProfile(); r.keep(name, profile.Bytes()) }()
	}
	before, _ := r.Lapses(), r.Margin()
	do()
	r.row("… leases that living servers lost by that; the least that was left of one", "%d; %.1f s", r.Lapses()-before, r.Margin().Seconds())
}

func (r scaleRun) keep(name string, profile []byte) {
	if *profiles != "" {
		must(r.b, os.WriteFile(filepath.Join(*profiles, fmt.Sprintf("%s-%d.pprof", name, r.servers)), profile, 0o644))
	}
}

func (r scaleRun) atRest() {
	time.Sleep(10 * time.Second) // the leader's first plans are no rest
	r.row("a new leader has made its first plan", "%.2f s", r.FirstPlan().Seconds())
	load, err := r.Measure(r.ctx, 20*time.Second)
	must(r.b, err)
	r.keep("rest", load.Profile)
	r.row("at rest: etcd and the leader", "%.2f cores", load.Voters)
	r.row("at rest: relays", "%.2f cores", load.Relays)
	r.row("at rest: the made-up servers; Go's runtime for all", "%.2f; %.2f cores", load.Servers, load.Rest)
	r.row("at rest: writes", "%.0f/s", load.Writes)
	for _, kind := range slices.Sorted(maps.Keys(load.Keys)) {
		r.row("… changes below "+kind, "%.0f/s", load.Keys[kind])
	}
	load, err = r.MeasureLeases(r.ctx, 10*time.Second)
	must(r.b, err)
	r.row("nothing but leases: etcd and the leader", "%.2f cores", load.Voters)
	size, err := r.CatalogSize(r.ctx)
	must(r.b, err)
	r.row("the catalog in etcd", "%d MiB", size>>20)
	volumes, networks := r.Peers()
	r.row("peers of a server, at most: for volumes; for networks", "%d; %d", volumes, networks)
}

func (r scaleRun) since(began time.Time, what string, good func(sim.Tally) bool) {
	ctx, cancel := context.WithTimeout(r.ctx, 2*time.Minute)
	defer cancel()
	at, err := r.Until(ctx, what, good)
	if err != nil {
		r.b.Fatalf("%v; living servers have lost %d leases", err, r.Lapses())
	}
	r.row(what, "%.1f s, at most %d writes/s", at.Sub(began).Seconds(), r.Peak())
}

// loseServers loses some racks, and a relay with them.
func (r scaleRun) loseServers() {
	lost := sim.Servers(max(0, catalog.RelaysWanted(r.servers+*voters)-1), min(100, r.servers/10))
	r.Peak()
	began := time.Now()
	r.Kill(lost...)
	r.since(began, fmt.Sprintf("%d servers lost: all machines have another", len(lost)), sim.Tally.Housed)
	r.since(began, "… all machines run", sim.Tally.Up)
	began = time.Now()
	r.Restore(lost...)
	r.since(began, "… they are back at once: all replicas in sync", sim.Tally.Well)
	must(r.b, r.AtRest(r.ctx))
}

// loseRack has one stay away until its replicas are made anew, with the hours that this takes compressed.
func (r scaleRun) loseRack() {
	rack := sim.Servers(r.servers-sim.RackOf(r.servers), sim.RackOf(r.servers))
	r.Peak()
	began := time.Now()
	r.Kill(rack...)
	r.since(began, fmt.Sprintf("a rack of %d lost for good: all machines run", len(rack)), sim.Tally.Up)
	r.Compress(60)
	r.since(time.Now(), "… all replicas are made anew, while a minute passes in a second", sim.Tally.Well)
	r.Compress(1)
	began = time.Now()
	r.Restore(rack...)
	must(r.b, r.AtRest(r.ctx))
	r.row("… it comes back all the same", "%.1f s, at most %d writes/s", time.Since(began).Seconds(), r.Peak())
}

// faults are those of sim's TestFaults, where a plan is long enough to be cut short.
func (r scaleRun) faults() {
	if *voters > 3 {
		must(r.b, r.KillVoter(r.ctx))
	}
	n := r.servers / 10
	lost, others, homeless := sim.Servers(r.servers-n, n), sim.Servers(0, r.servers-n), 0
	began := time.Now()
	r.Kill(lost...)
	_, err := r.Until(r.ctx, "the leader has begun", func(now sim.Tally) bool { homeless = now.Homeless; return homeless < n*sim.MachinesEach })
	must(r.b, err)
	_, err = r.KillLeader(r.ctx)
	must(r.b, err)
	r.since(began, fmt.Sprintf("%d servers lost, and the leader while %d machines had none: all run", n, homeless), sim.Tally.Up)
	must(r.b, r.Flap(r.ctx, others, n, 5))
	must(r.b, r.CutSome(r.ctx, others, r.servers/2, 2*r.Lease()))
	began = time.Now()
	r.Restore(lost...)
	must(r.b, r.AtRest(r.ctx))
	r.row("a tenth has flapped, half were cut off: all is at rest", "%.1f s", time.Since(began).Seconds())
}

// stall has everything stand still for longer than a lease, so that all servers begin anew at the same moment.
func (r scaleRun) stall() {
	must(r.b, exec.Command("sh", "-c", fmt.Sprintf("kill -STOP $PPID; sleep %.0f; kill -CONT $PPID", r.Lease().Seconds()+1)).Run())
	began, before := time.Now(), r.Begun()
	for started := 0; started < r.servers*sim.MachinesEach && r.ctx.Err() == nil; {
		time.Sleep(20 * time.Second)
		started = r.Begun() - before
		r.row("… after a stall: machines started; leases lost", "%.0f s: %d; %d", time.Since(began).Seconds(), started, r.Lapses())
	}
	must(r.b, r.AtRest(r.ctx))
	r.row("all have lost their leases at once: all is at rest", "%.0f s", time.Since(began).Seconds())
}

func (r scaleRun) restart() {
	began, run, together := time.Now(), r.Begun(), min(max(1, r.servers/50), 50)
	all := sim.Servers(0, r.servers)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] }) // the first ones are the relays
	for ids := range slices.Chunk(all, together) {
		must(r.b, r.Restart(r.ctx, ids...))
	}
	must(r.b, r.AtRest(r.ctx))
	r.row(fmt.Sprintf("all servers restarted, %d at a time", together), "%.0f s, and %d machines with them", time.Since(began).Seconds(), r.Begun()-run)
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
	r.row("the leader lost: another is elected; from then it has planned", "%.1f; %.1f s", took.Elected.Seconds(), took.Planned.Seconds())
}

// realServer has a whole argon join, without workloads, and then be a relay that nobody follows: that
// shows what its loops make of a catalog of this size.
func (r scaleRun) realServer() {
	c := harness.Up(r.b, devcluster.Options{Servers: 1, Unformed: true})
	s := c.S(1)
	defer func() { must(r.b, s.Kill(r.ctx)) }()
	address, token, err := r.Invite(r.ctx, 1)
	must(r.b, err)
	joined, err := client.Call(r.ctx, c.API(s).Cluster.Join, &argonv1.JoinRequest{Address: address, Token: token, ServerName: "real", Witness: true})
	must(r.b, err)
	measure := func(what string) {
		const wait = 15 * time.Second
		time.Sleep(2 * wait)
		before, _ := cost(r.b, s)
		time.Sleep(wait)
		after, memory := cost(r.b, s)
		r.row(what, "%.2f cores, %d MiB", (after-before).Seconds()/wait.Seconds(), memory>>20)
	}
	measure("a real server among them")
	relay, err := r.MakeRelay(r.ctx, joined.GetServer().GetMeta().GetId())
	must(r.b, err)
	if relay {
		measure("… as a relay")
	}
}
