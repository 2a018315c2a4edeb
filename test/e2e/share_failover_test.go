package e2e_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var (
	shareFaults    = flag.Int("share-faults", 20, "number of faults in TestShareFailover")
	shareInstances = flag.Int("share-instances", 2, "number of app instances in TestShareFailover")
	shareBusyBox   = flag.Bool("share-busybox", false, "use BusyBox guests, which start sooner, in TestShareFailover")
	shareLease     = flag.Duration("share-lease", 3*time.Second, "lease of the servers in TestShareFailover")
)

// TestShareFailover has two Debian guests and two app instances append to one file under a lock,
// while the share's server is killed, isolated, paused or drained. In every second fault, one of the
// guests runs on that server. No synced record may be lost, no lock may be held twice, and no
// surviving client may see an error.
func TestShareFailover(t *testing.T) {
	harness.NeedRoot(t)
	f := newShareFailover(t)
	var stalls []time.Duration
	for round := range *shareFaults {
		stalls = append(stalls, f.fail([]string{"kill", "isolate", "pause"}[round%3], []string{"b"}[:round%2]))
	}
	t.Logf("stalls: %s", medianAndMax(stalls))

	drained := f.arrange()
	t.Logf("drain: stalled for %v", f.measure(func() { f.c.Argon(f.s, "server", "drain", drained.Name, "--yes") }))
	checkLedger(t, f.all)
}

// shareFailover is the fixture of TestShareFailover.
type shareFailover struct {
	t *testing.T
	c *harness.Cluster
	// s runs no workloads, so the consoles and logs that pass through it survive every fault.
	s *devcluster.Server
	// running holds the ledger programs by workload name, and all also holds those that were lost.
	running map[string]*ledgerRun
	all     []*ledgerRun
}

func newShareFailover(t *testing.T) *shareFailover {
	buildImage := harness.ShareClientImage
	if *shareBusyBox {
		buildImage = harness.NFSImage
	}
	image := buildImage(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(*shareLease)}})
	f := &shareFailover{t: t, c: c, s: c.S(1), running: map[string]*ledgerRun{}}
	c.Argon(f.s, "server", "set", f.s.Name, "--roles", "vote,store")
	c.Argon(f.s, "image", "import", "debian", image)
	c.Argon(f.s, "share", "create", "home", "--size", "320MiB", "--replicas", "3")
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := f.s.Exec(context.Background(), "app", "logs", "home")
			t.Logf("the file server's log:\n%s", out)
		}
	})
	for _, name := range []string{"a", "b"} {
		c.Argon(f.s, "machine", "create", name, "--image", "debian", "--memory", "160MiB", "--replicas", "3", "--share", "home:/mnt/home")
	}
	if *shareInstances > 0 {
		f.startInstances()
	}
	f.startGuest("a")
	f.startGuest("b")
	return f
}

// startGuest mounts the share in a guest that has just booted, and runs the ledger program there.
func (f *shareFailover) startGuest(name string) {
	k := newShareClient(f.c, f.s, name)
	k.mount(shareView(f.c, f.s, "home"))
	f.add(name, k.startLedger("/mnt/home", name+strconv.Itoa(len(f.all))))
}

// startInstances runs the ledger program as an app. Containers use their host's NFS client, which
// the local kernel may lack, so the instances run on a fourth server that has Debian's kernel.
func (f *shareFailover) startInstances() {
	joinShareHost(f.c, harness.DebianHost{}, "compute")
	f.c.Argon(f.s, "app", "run", "writer", harness.StaticBinary(f.t, "ledger", "./test/guest/ledger"), "--zone", "debian", "--no-wait",
		"--instances", strconv.Itoa(*shareInstances), "--share", "home:/mnt/home", "--", "/mnt/home")
	logs, out := f.s.Command(f.t.Context(), "app", "logs", "writer", "--follow", "--lines", "0"), &harness.Buffer{}
	logs.Stdout = out
	must(f.t, logs.Start())
	f.t.Cleanup(func() { _ = logs.Wait() }) // The test's context has killed the command.
	for i := range *shareInstances {
		name := fmt.Sprint("writer-", i+1)
		f.add(name, &ledgerRun{c: f.c, name: name, output: out.Bytes})
	}
}

func (f *shareFailover) add(workload string, r *ledgerRun) {
	r.awaitAcks()
	f.running[workload], f.all = r, append(f.all, r)
}

// arrange returns the share's server, after it has moved only the named guests there.
func (f *shareFailover) arrange(together ...string) *devcluster.Server {
	home := f.c.ByName(shareView(f.c, f.s, "home").GetStatus().GetFileServer().GetStatus().GetServerName())
	for _, name := range []string{"a", "b"} {
		on := f.c.Other(f.s.Name, home.Name)
		if slices.Contains(together, name) {
			on = home
		}
		if f.c.Running(f.s, name) != on.Name {
			f.c.Migrate(f.s, name, on)
		}
	}
	for _, r := range f.running {
		r.awaitAcks()
	}
	return home
}

// fail injects a fault into the share's server, which also runs the named guests, and repairs the
// server afterwards. It returns the longest stall of a surviving client.
func (f *shareFailover) fail(fault string, together []string) time.Duration {
	victim := f.arrange(together...)
	for _, name := range together {
		delete(f.running, name)
	}
	var repair func() error
	var restart time.Duration
	began := time.Now()
	stalls := f.measure(func() {
		repair = injectShareFault(f.t, victim, fault)
		f.c.Running(f.s, "home", victim.Name)
		restart = time.Since(began).Round(time.Millisecond)
	})
	f.t.Logf("%s: %s %s: the file server restarted after %v, and clients stalled for %v",
		began.Format(time.StampMilli), fault, strings.Join(append([]string{victim.Name}, together...), " with "), restart, stalls)
	for _, name := range together {
		f.c.Running(f.s, name, victim.Name)
	}
	must(f.t, repair())
	for _, name := range together {
		f.startGuest(name)
	}
	f.c.Alive(f.s, victim)
	for _, volume := range []string{"share-home", "a", "b"} {
		f.c.Healthy(f.s, volume)
	}
	return slices.Max(slices.Collect(maps.Values(stalls)))
}

// measure calls disrupt, waits until all clients have resumed, and returns their longest stalls.
func (f *shareFailover) measure(disrupt func()) map[string]time.Duration {
	seen, stalls := map[string]int{}, map[string]time.Duration{}
	for name, r := range f.running {
		seen[name] = len(r.acks())
	}
	disrupt()
	for name, r := range f.running {
		r.awaitAcks()
		stalls[name] = r.longestStall(seen[name])
	}
	return stalls
}

// injectShareFault makes a server fail, and returns the function that repairs it.
func injectShareFault(t testing.TB, s *devcluster.Server, fault string) (repair func() error) {
	switch fault {
	case "kill":
		must(t, s.Kill(t.Context()))
		return func() error { return s.Start(t.Context()) }
	case "isolate":
		must(t, s.Cut(t.Context()))
		return func() error { return s.Heal(t.Context()) }
	}
	must(t, s.Pause(t.Context()))
	return s.Resume
}

// checkLedger fails the test if a record number was acknowledged twice.
func checkLedger(t *testing.T, clients []*ledgerRun) {
	owners := map[int]string{}
	for _, k := range clients {
		for _, a := range k.acks() {
			if owner, ok := owners[a.number]; ok {
				t.Errorf("record %d was acknowledged to %s and again to %s", a.number, owner, k.name)
			}
			owners[a.number] = k.name
		}
	}
	t.Logf("%d records were acknowledged", len(owners))
}
