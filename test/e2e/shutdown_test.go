package e2e_test

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestClusterShutdown stops all workloads with the command and with SIGTERM to all servers. Either
// way they stop gracefully by priority, and start in the opposite order after the servers restart.
func TestClusterShutdown(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	for _, priority := range []string{"low", "high"} {
		c.Argon(s, "app", "run", priority, harness.Program(t), "--singleton", "--priority", priority, "--memory", "64MiB", "--volume", priority+":/data,size=64MiB")
	}
	onAll := func(do func(*devcluster.Server) error) {
		t.Helper()
		var g errgroup.Group
		for _, s := range c.Servers() {
			g.Go(func() error { return do(s) })
		}
		must(t, g.Wait())
	}
	// powerOn starts the servers and waits until both instances have run the given number of times.
	powerOn := func(starts uint32) {
		t.Helper()
		onAll(func(s *devcluster.Server) error { return s.Start(t.Context()) })
		c.Eventually("both instances run again", func() bool {
			for _, name := range []string{"low", "high"} {
				v, err := c.View(s, name)
				if err != nil || v.GetStatus().GetHealthy() != 1 || v.GetStatus().GetInstances()[0].GetStatus().GetStarts() != starts {
					return false
				}
			}
			return true
		})
	}

	if out := c.Argon(s, "cluster", "shutdown", "--yes"); !strings.Contains(out, "all workloads have stopped") {
		t.Errorf("cluster shutdown printed %q", out)
	}
	onAll(func(s *devcluster.Server) error { return s.Kill(t.Context()) })
	powerOn(2)

	onAll(func(s *devcluster.Server) error { return s.Stop(t.Context()) })
	powerOn(3)

	cycle := []string{"low instance-stopped", "high instance-stopped", "high instance-started", "low instance-started"}
	want := slices.Concat([]string{"low instance-started", "high instance-started"}, cycle, cycle)
	var got []string
	c.Eventually("all events are recorded", func() bool {
		res, err := c.API(s).Events.ListEvents(t.Context(), &argonv1.ListEventsRequest{Kind: "instance"})
		got = nil
		for _, e := range res.GetEvents() {
			if slices.Contains([]string{"instance-started", "instance-stopped", "instance-stop-forced", "instance-moving"}, e.GetReason()) {
				got = append(got, e.GetSubjectName()+" "+e.GetReason())
			}
		}
		return err == nil && len(got) >= len(want)
	})
	if !slices.Equal(got, want) {
		t.Errorf("events:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
