package e2e_test

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// operator runs command lines on a cluster's first server.
type operator struct{ *harness.Cluster }

func (c operator) run(line string) string {
	c.T.Helper()
	return c.Argon(c.S(1), strings.Fields(line)...)
}

func (c operator) refuses(line, want string) {
	c.T.Helper()
	if out := c.ArgonFails(c.S(1), strings.Fields(line)...); !strings.Contains(out, want) {
		c.T.Errorf("argon %s: got %q, want an error with %q", line, out, want)
	}
}

func (c operator) awaitOutput(line, pattern string) {
	c.T.Helper()
	want := regexp.MustCompile(pattern)
	c.Eventually("argon "+line+" prints "+pattern, func() bool {
		if out, err := c.S(1).Exec(c.T.Context(), strings.Fields(line)...); err == nil && want.MatchString(out) {
			return true
		}
		time.Sleep(time.Second) // Leave the CPU to the guests.
		return false
	})
}

// expectOrder waits for an event about each machine, and checks the order of the events.
func (c operator) expectOrder(reason string, since time.Time, want ...string) {
	c.T.Helper()
	var got []string
	c.Eventually("all machines have the event "+reason, func() bool {
		got = nil
		events := c.Events(c.S(1), reason, since)
		slices.SortFunc(events, func(a, b *argonv1.Event) int { return a.GetTime().AsTime().Compare(b.GetTime().AsTime()) })
		for _, e := range events {
			got = append(got, e.GetSubjectName())
		}
		return len(got) >= len(want)
	})
	if !slices.Equal(got, want) {
		c.T.Errorf("%s: got the order %v, want %v", reason, got, want)
	}
}

// newPair starts a voter and a server that sees only a part of the catalog.
func newPair(t *testing.T) operator {
	c := operator{harness.Up(t, devcluster.Options{Servers: 2, Settings: &argonv1.Settings{Lease: durationpb.New(8 * time.Second)}})}
	c.run("server set s1 --label rack=1")
	c.run("server set s2 --label rack=2")
	return c
}

func TestStartOrder(t *testing.T) {
	c := newPair(t)
	c.run("image import idle " + smallDisk(t, diskReader) + " --format raw")
	c.run("machine create base --image idle --memory 32MiB --stop-timeout 2s --network user --template")
	c.refuses("machine start base", "is a template")
	for _, m := range [][2]string{
		{"web", "--on-label rack=2"},
		{"db", "--start-order 2 --start-delay 2s --on-label rack=2"},
		{"router", "--start-order 1 --start-delay 4s --on-label rack=1"},
	} {
		c.run("machine clone base " + m[0] + " --linked")
		c.run("machine set " + m[0] + " " + m[1])
	}
	c.awaitOutput("machine ls", `(?s)base +template.*db +running +s2.*router +running +s1.*web +running +s2`)
	c.refuses("machine migrate db --to s1", "lacks the required label rack=2")

	since := time.Now()
	c.run("cluster shutdown --yes")
	c.expectOrder("machine-stopped", since, "web", "db", "router")
	c.run("cluster shutdown --cancel")
	c.expectOrder("machine-started", since, "router", "db", "web")

	// After a power failure, the catalog still shows all machines as running.
	since = time.Now()
	must(t, errors.Join(c.S(1).Kill(t.Context()), c.S(2).Kill(t.Context())))
	must(t, errors.Join(c.S(1).Start(t.Context()), c.S(2).Start(t.Context())))
	c.Alive(c.S(1), c.S(2))
	c.expectOrder("machine-started", since, "router", "db", "web")
}

func TestPause(t *testing.T) {
	c := newPair(t)
	c.run("image import tiny " + harness.TinyImage(t))
	c.run("machine create web --image tiny --memory 128MiB --network user --publish 8080:80 --cpuset 0 --on s2")
	w := c.Watch(8080, c.S(1))
	awaitBoot(c.Cluster, w, 1)
	c.run("machine pause web")
	for _, verb := range []string{"start", "reset", "checkpoint", "suspend"} {
		c.refuses("machine "+verb+" web", "is paused")
	}
	c.run("machine snapshot web paused")

	since := time.Now()
	must(t, c.S(2).Kill(t.Context(), devcluster.Daemon))
	c.run("machine set web --disk-iops 5000")
	c.Alive(c.S(1), c.S(2))
	must(t, c.S(1).Pause(t.Context()))
	c.Eventually("the guest is fenced", func() bool { return len(harness.Executing(c.QEMUs("web"))) == 0 })
	must(t, c.S(1).Resume())
	c.awaitOutput("events -o json", "server-lease-lapsed|server-fenced")
	c.Healthy(c.S(1), "web")
	if events := c.Events(c.S(1), "machine-unpaused", since); len(events) > 0 {
		t.Errorf("a daemon restart or a thaw unpaused the machine: %v", events)
	}

	c.run("server drain s2 --allow-downtime --yes")
	c.awaitOutput("machine ls", `web +paused +s1`)
	c.run("server activate s2")
	c.run("machine migrate web --to s2")
	c.awaitOutput("machine ls", `web +paused +s2`)
	for _, g := range c.QEMUs("web") {
		var cpus unix.CPUSet
		if err := unix.SchedGetaffinity(g.PID, &cpus); err != nil || cpus.Count() != 1 || !cpus.IsSet(0) {
			t.Errorf("the migrated guest may use the CPUs %b (%v), want only CPU 0", cpus[0], err)
		}
	}
	c.run("machine unpause web")
	awaitBoot(c.Cluster, w, 1)

	c.run("machine pause web")
	c.run("machine restart web")
	awaitBoot(c.Cluster, w, 2)
	if forced := c.Events(c.S(1), "machine-stop-forced", since); len(forced) > 0 {
		t.Errorf("the paused guest did not shut down: %v", forced)
	}
}
