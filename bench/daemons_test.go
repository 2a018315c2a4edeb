package bench_test

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/test/harness"
)

var daemons = flag.Int("daemons", 64, "number of real servers in BenchmarkDaemons")

// BenchmarkDaemons runs a worker on each of many real servers, and submits jobs while a zone fails and all daemons are replaced.
// It fails if an acknowledged job gets no result.
func BenchmarkDaemons(b *testing.B) {
	harness.NeedRoot(b)
	worker := harness.StaticBinary(b, "worker", "./test/program/worker")
	harness.Binary(b)
	began := time.Now()
	lap := func(step string) {
		b.Logf("| %s | %.1f s |", step, time.Since(began).Seconds())
		began = time.Now()
	}
	c := harness.Up(b, devcluster.Options{Servers: *daemons, Netns: true, Zones: true})
	lap(fmt.Sprintf("Start and join %d servers", *daemons))
	zone := slices.DeleteFunc(slices.Clone(c.Servers()), func(s *devcluster.Server) bool { return s.Zone != "z2" })
	s := c.S(1)
	c.Argon(s, "app", "run", "worker", worker, "--instances", "all", "--memory", "32MiB", "--publish", "8080:80")
	lap("Start a worker on every server")
	awaitWorkers := func(n int) {
		c.Eventually(fmt.Sprint(n, " workers are healthy"), func() bool {
			app, err := c.View(s, "worker")
			return err == nil && int(app.GetStatus().GetHealthy()) == n
		})
	}
	reportIdle(b, c)

	submitted := submitJobs(c, "http://"+s.Address+":8080")
	time.Sleep(5 * time.Second)
	began = time.Now()
	inParallel(b, zone, func(s *devcluster.Server, ctx context.Context) error { return s.Kill(ctx) })
	awaitWorkers(*daemons - len(zone))
	lap(fmt.Sprintf("Notice the loss of a zone with %d servers", len(zone)))
	inParallel(b, zone, (*devcluster.Server).Start)
	awaitWorkers(*daemons)
	lap("Run all workers again after the zone's return")
	for _, one := range c.Servers() {
		c.ReplaceDaemon(one, (*devcluster.Server).Reload)
	}
	awaitWorkers(*daemons)
	lap("Replace every daemon, one at a time")

	jobs := submitted()
	for id, task := range jobs {
		c.Eventually("job "+id+" has its result", func() bool { return c.Get("http://"+s.Address+":8080/result/"+id) == task })
	}
	b.Logf("| Jobs submitted, all with the right result | %d |", len(jobs))
}

func reportIdle(b *testing.B, c *harness.Cluster) {
	total := func() (cpu time.Duration, memory int64) {
		for _, s := range c.Servers() {
			used, held := cost(b, s)
			cpu, memory = cpu+used, memory+held
		}
		return cpu, memory
	}
	const period = 10 * time.Second
	before, _ := total()
	time.Sleep(period)
	after, memory := total()
	b.Logf("| All servers with idle workers | %.2f cores, %d MB |", float64(after-before)/float64(period), memory/1e6)
}

// submitJobs submits jobs until the returned function is called. That function returns the tasks of the acknowledged jobs, by ID.
func submitJobs(c *harness.Cluster, url string) (stop func() map[string]string) {
	ctx, cancel := context.WithCancel(c.T.Context())
	jobs := map[string]string{}
	var submitting sync.WaitGroup
	submitting.Go(func() {
		for n := 0; backoff.Sleep(ctx, 100*time.Millisecond) == nil; n++ {
			if id := c.Get(url + "/submit/" + strconv.Itoa(n)); id != "" {
				jobs[id] = strconv.Itoa(n)
			}
		}
	})
	return func() map[string]string {
		cancel()
		submitting.Wait()
		return jobs
	}
}

func inParallel(b *testing.B, servers []*devcluster.Server, do func(*devcluster.Server, context.Context) error) {
	var all errgroup.Group
	for _, s := range servers {
		all.Go(func() error { return do(s, b.Context()) })
	}
	must(b, all.Wait())
}
