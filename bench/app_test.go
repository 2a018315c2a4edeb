package bench_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/sim"
)

// BenchmarkCopyFailover kills a server that runs both a singleton app with a volume and one
// instance of a replicated app. It measures the time until each has recovered on another server.
func BenchmarkCopyFailover(b *testing.B) {
	harness.NeedRoot(b)
	c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	c.Argon(s, "app", "run", "db", harness.Program(b), "--singleton", "--publish", "8080:80", "--memory", "64MiB", "--volume", "dbdata:/data,size=1GiB,replicas=3")
	c.Argon(s, "app", "run", "web", harness.Program(b), "--instances", "3", "--memory", "64MiB")
	var one, several []time.Duration
	for range *rounds {
		c.Healthy(s, "dbdata")
		v, err := c.View(s, "db")
		must(b, err)
		home := c.ByName(v.GetStatus().GetInstances()[0].GetStatus().GetServerName())
		other := c.Other(home.Name)
		killed := time.Now()
		must(b, home.Kill(b.Context()))
		db := firstTrue(func() bool { return c.Get("http://"+other.Address+":8080/add") != "" })
		web := firstTrue(func() bool {
			v, err := c.View(other, "web")
			return err == nil && v.GetStatus().GetHealthy() == 3 && !runsOn(v, home.Name)
		})
		one, several = append(one, (<-db).Sub(killed)), append(several, (<-web).Sub(killed))
		must(b, home.Start(b.Context()))
		s = other
	}
	report(b, "SIGKILL of all of a server's processes → the singleton writes to its volume on another server", one)
	report(b, "… → all three instances are running", several)
}

// firstTrue polls a condition and returns a channel that receives the time at which the condition
// first holds. The polls run concurrently, because a request to a dead server blocks for a long
// time.
func firstTrue(is func() bool) <-chan time.Time {
	found := make(chan time.Time, 1)
	go func() {
		ended := make(chan struct{})
		var once sync.Once
		var asking sync.WaitGroup
		defer asking.Wait()
		for again := time.NewTicker(50 * time.Millisecond); ; {
			select {
			case <-ended:
				again.Stop()
				return
			case <-again.C:
			}
			asking.Go(func() {
				if is() {
					once.Do(func() {
						found <- time.Now()
						close(ended)
					})
				}
			})
		}
	}()
	return found
}

func runsOn(v *argonv1.App, server string) bool {
	for _, m := range v.GetStatus().GetInstances() {
		if m.GetStatus().GetServerName() == server {
			return true
		}
	}
	return false
}

// BenchmarkCopies starts 100 instances on three servers, and measures the startup time and the
// memory overhead of their shims.
func BenchmarkCopies(b *testing.B) {
	harness.NeedRoot(b)
	const copies = 100
	c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	c.Argon(s, "app", "run", "web", harness.Program(b), "--memory", "16MiB")
	began := time.Now()
	c.Argon(s, "app", "scale", "web", strconv.Itoa(copies))
	b.Logf("| scale from 1 to %d instances on 3 servers | %.1f s |", copies, time.Since(began).Seconds())
	shims, bytes := 0, 0
	all, err := filepath.Glob("/proc/[0-9]*/cmdline")
	must(b, err)
	for _, path := range all {
		line, err := os.ReadFile(path)
		if err != nil || !strings.Contains(string(line), "shim\x00") || !strings.Contains(string(line), "/containers/") {
			continue
		}
		text, err := os.ReadFile(filepath.Join(filepath.Dir(path), "smaps_rollup"))
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(text)) {
			var kib int
			if n, _ := fmt.Sscanf(line, "Pss: %d kB", &kib); n == 1 {
				shims, bytes = shims+1, bytes+kib<<10
			}
		}
	}
	b.Logf("| shim memory per instance (%d instances) | %.1f MiB |", shims, float64(bytes)/float64(max(1, shims))/(1<<20))
	b.ReportMetric(0, "ns/op")
}

// BenchmarkAppScale measures planning for an app that has one instance on every server of a large
// cluster. The servers are only catalog records and do not run. The benchmark covers the initial
// plan, an update, and the loss of 200 servers.
func BenchmarkAppScale(b *testing.B) {
	for _, n := range []int{50, 500, 5000} {
		if n > *largest {
			continue
		}
		now := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
		st := catalog.NewState()
		st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{}}
		for i := range n {
			st.Servers.Put(sim.ID("s", i), &argonv1.Server{
				Meta: &argonv1.Meta{Id: sim.ID("s", i), Name: sim.ID("s", i)}, Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapContainers}, Capacity: &argonv1.Resources{Cpus: 8, MemoryBytes: 64 << 30, DiskBytes: 1 << 40},
			})
			st.Leases.Put(sim.ID("s", i), &argonv1.Lease{ServerId: sim.ID("s", i)})
		}
		st.Images.Put("i", &catalogv1.Image{Meta: &argonv1.Meta{Id: "i", Name: "i"}, SizeBytes: 1 << 20, Copies: []*argonv1.ImageCopy{{ServerId: sim.ID("s", 0), Ready: true}}})
		app := &catalogv1.App{Meta: &argonv1.Meta{Id: "g", Name: "g"}, Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, Revision: 1, Spec: &argonv1.AppSpec{
			Everywhere: true, Template: &argonv1.MachineSpec{MemoryBytes: 64 << 20, Container: &argonv1.Container{ImageId: "i"}},
		}}
		st.Apps.Put("g", app)
		p := whatif.NewSimulation(st, now)
		settle := func(what string) {
			took, writes := p.Planning, p.Writes
			p.Settle(time.Minute, time.Hour)
			b.Logf("| %d servers: %s | %.2f s | %d writes |", n, what, (p.Planning - took).Seconds(), p.Writes-writes)
		}
		settle("one instance per server")
		app = proto.CloneOf(p.State.Apps.Get("g"))
		app.Revision, app.Updating = 2, true
		app.Spec.Template.Container.Arguments = []string{"other"}
		p.Put(app)
		settle("rolling update")
		var lost []string
		for i := range min(200, n/5) {
			lost = append(lost, sim.ID("s", i))
		}
		p.Lose(lost...)
		settle(fmt.Sprintf("%d servers lost", len(lost)))
	}
	b.ReportMetric(0, "ns/op")
}
