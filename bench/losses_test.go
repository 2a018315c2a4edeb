package bench_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var (
	losses  = flag.String("losses", "", "comma-separated failure kinds to measure; empty means all")
	leaders = flag.Bool("leaders", false, "make the failing server the etcd leader instead of a follower")

	traceFailovers = flag.Bool("trace-failovers", false, "print the surviving servers' logs for each failover")
)

// loss describes how to fail a server, or only its guests, and how to restore it.
type loss struct {
	name    string
	lose    func(context.Context, *harness.Cluster, *devcluster.Server) error
	restore func(context.Context, *harness.Cluster, *devcluster.Server) error
	// sameServerOK means that the machine may restart on the same server.
	sameServerOK bool
}

func start(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) error { return s.Start(ctx) }

func heal(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) error { return s.Heal(ctx) }

var kinds = []loss{
	{"kill", func(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) error { return s.Kill(ctx) }, start, false},
	{"power", func(ctx context.Context, c *harness.Cluster, s *devcluster.Server) error { return c.PowerCut(ctx, s) }, start, false},
	{"cut", func(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) error { return s.Cut(ctx) }, heal, false},
	{"mute", toOthers((*devcluster.Server).Mute), toOthers((*devcluster.Server).Unmute), false},
	{
		"hang", func(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) error { return s.Pause(ctx) },
		func(_ context.Context, _ *harness.Cluster, s *devcluster.Server) error { return s.Resume() }, false,
	},
	{"qemu", stopGuests, func(context.Context, *harness.Cluster, *devcluster.Server) error { return nil }, true},
}

// stopGuests sends SIGSTOP to a server's QEMU processes only.
func stopGuests(_ context.Context, _ *harness.Cluster, s *devcluster.Server) error {
	pids, err := s.PIDs(devcluster.Guests)
	for _, pid := range pids {
		err = errors.Join(err, syscall.Kill(pid, syscall.SIGSTOP))
	}
	return err
}

// toOthers returns a function that applies a callback to each network link of a server. The
// callback is called once for each other server, with the servers at both ends of the link.
func toOthers(do func(s *devcluster.Server, ctx context.Context, to *devcluster.Server) error) func(context.Context, *harness.Cluster, *devcluster.Server) error {
	return func(ctx context.Context, c *harness.Cluster, s *devcluster.Server) error {
		for _, other := range c.Servers() {
			if other == s {
				continue
			}
			if err := do(s, ctx, other); err != nil {
				return err
			}
		}
		return nil
	}
}

func runsElsewhere(b *testing.B, c *harness.Cluster, home *devcluster.Server) bool {
	for _, s := range c.Servers() {
		pids, err := s.PIDs(devcluster.Guests)
		must(b, err)
		if s != home && len(pids) > 0 {
			return true
		}
	}
	return false
}

// logLine matches the time and the message of a line in a server's log.
var logLine = regexp.MustCompile(`(?m)^time=(\S+) level=\S+ msg=(.{0,110})`)

// trace returns what the other servers have logged since a failure, with the time of each line, if -trace-failovers is set.
func trace(b *testing.B, c *harness.Cluster, failed *devcluster.Server, since time.Time) string {
	var lines []string
	for _, s := range c.Servers() {
		if !*traceFailovers || s == failed {
			continue
		}
		log, err := os.ReadFile(s.LogPath())
		must(b, err)
		for _, match := range logLine.FindAllStringSubmatch(string(log), -1) {
			if at, _ := time.Parse(time.RFC3339Nano, match[1]); at.After(since) {
				lines = append(lines, fmt.Sprintf("\n%6.3f s  %s  %s", at.Sub(since).Seconds(), s.Name, match[2]))
			}
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

// BenchmarkLosses fails the server that runs a machine, and measures the time until QEMU runs on
// another server. The -rounds flag sets the number of repetitions for each kind of failure.
//
// Rounds are not independent. Each round ends by restoring the failed server. When the next round
// fails another server, the etcd leader keeps quorum only if it can communicate with the restored
// server.
func BenchmarkLosses(b *testing.B) {
	harness.NeedRoot(b)
	c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true, Disk: 2 << 30})
	if *lease != 0 {
		c.Argon(c.S(1), "cluster", "set", "--lease", lease.String())
	}
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(b))
	c.Argon(s, "machine", "create", "m", "--image", "tiny", "--memory", "128MiB", "--replicas", "3")
	home := c.ByName(c.Running(s, "m"))
	last := "" // The server that failed in the previous round. As a leader, it would first wait out a grace period.
	for _, kind := range kinds {
		if *losses != "" && !slices.Contains(strings.Split(*losses, ","), kind.name) {
			continue
		}
		b.Run(kind.name, func(b *testing.B) {
			c := c.For(b)
			var elsewhere []time.Duration
			for range *rounds {
				c.Healthy(home, "m")
				// A server that has just restarted runs QEMU briefly to probe its hypervisor.
				c.Eventually("no QEMU runs on another server", func() bool { return !runsElsewhere(b, c, home) })
				leader := home
				if !*leaders {
					leader = c.Other(home.Name, last)
				}
				moveEtcdLeader(b, c, leader)
				before, err := home.PIDs(devcluster.Guests)
				must(b, err)
				lost := time.Now()
				must(b, kind.lose(b.Context(), c, home))
				next := waitForGuest(b, c, func(s *devcluster.Server, pid int) bool {
					return (s != home || kind.sameServerOK) && !slices.Contains(before, pid)
				})
				took := time.Since(lost)
				elsewhere = append(elsewhere, took)
				b.Logf("%s failed: restarted on %s after %.2f s%s", home.Name, next.Name, took.Seconds(), trace(b, c, home, lost))
				must(b, kind.restore(b.Context(), c, home))
				c.Running(next, "m")
				c.Healthy(next, "m")
				home, last = next, home.Name
			}
			report(b, kind.name+" → QEMU runs on another server", elsewhere)
		})
	}
}
