package e2e_test

import (
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestHAPause disconnects a server while high availability is paused. Its singleton keeps running
// and is not taken over, even after the pause, until an operator confirms that the server is off.
func TestHAPause(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	c.Argon(c.S(1), "app", "run", "db", harness.Program(t), "--singleton", "--memory", "64MiB")
	v, err := c.View(c.S(1), "db")
	must(t, err)
	id := v.GetStatus().GetInstances()[0].GetMeta().GetId()
	home := c.ByName(v.GetStatus().GetInstances()[0].GetStatus().GetServerName())
	other := c.Other(home.Name)
	contains := func(out, want string) {
		t.Helper()
		if !strings.Contains(out, want) {
			t.Errorf("output lacks %q:\n%s", want, out)
		}
	}

	contains(c.Argon(other, "cluster", "ha", "pause"), "high availability is paused")
	contains(c.Argon(other, "status"), "argon cluster ha resume")
	must(t, home.Cut(t.Context()))
	c.Eventually("the instance waits for its server", func() bool {
		v, err := c.View(other, "db")
		return err == nil && strings.Contains(v.GetStatus().GetInstances()[0].GetStatus().GetReason(), "may still be running")
	})
	lost := onlyRun(c, id).End
	c.Eventually("the instance keeps running", func() bool { return onlyRun(c, id).End.After(lost) })
	contains(c.ArgonFails(home, "cluster", "ha", "pause"), "no quorum")

	c.Argon(other, "cluster", "ha", "resume")
	contains(c.ArgonFails(other, "app", "rm", "db", "--force", "--yes"), "argon server confirm-off "+home.Name)
	onlyRun(c, id)
	must(t, home.Kill(t.Context()))
	contains(c.Argon(other, "server", "confirm-off", home.Name, "--yes"), "released workload db")
	c.Eventually("the instance fails over", func() bool {
		v, err := c.View(other, "db")
		return err == nil && v.GetStatus().GetHealthy() == 1
	})
	must(t, home.Heal(t.Context()))
	must(t, home.Start(t.Context()))
}

// TestHAPauseFaults checks that a pause without quorum changes nothing, and that the singleton of a
// server that fails during a pause waits for that server and keeps its data.
func TestHAPauseFaults(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	w := runCounterApp(c, "db", 8081)
	home := appServer(c, "db")
	other := c.Other(home.Name)
	voters := []*devcluster.Server{other, c.Other(home.Name, other.Name)}

	for _, s := range voters {
		must(t, s.Kill(t.Context()))
	}
	if out := c.ArgonFails(home, "cluster", "ha", "pause"); !strings.Contains(out, "no quorum") {
		t.Errorf("ha pause without quorum failed with %q", out)
	}
	for _, s := range voters {
		must(t, s.Start(t.Context()))
	}
	must(t, c.WaitReady(t.Context()))
	awaitCount(c, w, 10)
	c.Healthy(home, "db")
	if out := c.Argon(home, "status"); strings.Contains(out, "argon cluster ha resume") {
		t.Errorf("the failed command paused high availability:\n%s", out)
	}

	c.Argon(other, "cluster", "ha", "pause")
	home = appServer(c, "db")
	other = c.Other(home.Name)
	must(t, home.Kill(t.Context()))
	c.Eventually("the instance waits for its server", func() bool {
		v, err := c.View(other, "db")
		return err == nil && strings.Contains(v.GetStatus().GetInstances()[0].GetStatus().GetReason(), "may still be running")
	})
	must(t, home.Start(t.Context()))
	awaitCount(c, w, 10)
	if now := appServer(c, "db"); now != home {
		t.Errorf("the instance moved from %s to %s during the pause", home.Name, now.Name)
	}
}

// onlyRun waits for an instance's first output, and fails the test if the instance has run twice.
func onlyRun(c *harness.Cluster, instanceID string) (only harness.Run) {
	c.T.Helper()
	c.Eventually("the instance has written to its log", func() bool { return len(c.Runs(instanceID)) > 0 })
	runs := c.Runs(instanceID)
	if len(runs) > 1 {
		c.T.Fatalf("the instance has run %d times: %v", len(runs), runs)
	}
	for _, run := range runs {
		only = run
	}
	return only
}
