package e2e_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestApp runs an app with three instances. Clients reach it by its port, and machines by its name.
// It is updated one instance at a time, and rolls back after a failed update.
func TestApp(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "app", "run", "web", harness.Program(t), "--instances", "3", "--publish", "8080:80", "--memory", "64MiB", "--health", "http:80/", "--", "one")
	page := func(server int) string { return c.Get("http://" + c.S(server).Address + ":8080/") }
	all := func(version string) {
		t.Helper()
		seen := map[string]bool{}
		c.Eventually("all instances respond with version "+version, func() bool {
			for server := range 3 {
				seen[page(server+1)] = true
			}
			return seen["web-1 "+version] && seen["web-2 "+version] && seen["web-3 "+version]
		})
	}
	all("one")

	if err := c.ArgonFails(c.S(2), "app", "exec", "web", "--instance", "3", "--", "/web", "fail"); !strings.Contains(err, "exit status 3: failing as requested") {
		t.Errorf("failing command returned %q", err)
	}
	if out := c.Argon(c.S(2), "app", "logs", "web", "--instance", "3", "-n", "1"); !strings.Contains(out, "3 | beat") {
		t.Errorf("log of instance 3 = %q", out)
	}

	// A key that one instance stores is visible to another.
	c.Argon(s, "app", "exec", "web", "--instance", "1", "--", "/web", "ask", "PUT", "/kv/color", "red")
	if out := c.Argon(s, "app", "exec", "web", "--instance", "2", "--", "/web", "ask", "GET", "/kv/color"); out != "red" {
		t.Errorf("instance 2 read %q, want red", out)
	}

	c.Argon(s, "app", "update", "web", "--", "two")
	all("two")
	if err := c.ArgonFails(s, "app", "update", "web", "--", "fail"); !strings.Contains(err, "update failed, rolling back") {
		t.Errorf("failed update returned: %s", err)
	}
	all("two")
	v, err := c.View(s, "web")
	must(t, err)
	if h := v.GetStatus().GetHistory(); len(h) == 0 || !strings.Contains(h[len(h)-1].GetFailure(), "exit status 3") {
		t.Errorf("history lacks the cause of the failed update: %v", h)
	}

	// After a server fails, all three instances run on the others.
	must(t, c.S(3).Kill(t.Context()))
	c.Eventually("all instances run again", func() bool {
		v, err := c.View(s, "web")
		return err == nil && v.GetStatus().GetHealthy() == 3 && !slices.ContainsFunc(v.GetStatus().GetInstances(), func(m *argonv1.Machine) bool { return m.GetStatus().GetServerName() == c.S(3).Name })
	})
	c.Argon(s, "app", "scale", "web", "1")
	c.Argon(s, "app", "rm", "web", "--force", "--yes")
	if got := page(1); got != "" {
		t.Errorf("removed app responded with %q", got)
	}
}

// TestSingleton checks that a singleton never has more than one running instance and keeps its data,
// whatever fault hits its server.
func TestSingleton(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "app", "run", "db", harness.Program(t), "--singleton", "--publish", "8080:80", "--memory", "64MiB", "--volume", "dbdata:/data,size=1GiB")
	v, err := c.View(s, "db")
	must(t, err)
	id := v.GetStatus().GetInstances()[0].GetMeta().GetId()
	home := c.ByName(v.GetStatus().GetInstances()[0].GetStatus().GetServerName())
	add := adder(c, "8080")
	for _, fault := range []struct {
		what     string
		do, undo func(s *devcluster.Server) error
	}{
		{"its server is partitioned", func(s *devcluster.Server) error { return s.Cut(t.Context()) }, func(s *devcluster.Server) error { return s.Heal(t.Context()) }},
		{"its daemon hangs", func(s *devcluster.Server) error { return s.Pause(t.Context(), devcluster.Daemon) }, func(s *devcluster.Server) error { return s.Resume() }},
		{"its supervisor is killed", func(s *devcluster.Server) error { return s.Kill(t.Context(), devcluster.Supervisor) }, func(s *devcluster.Server) error { return s.Start(t.Context()) }},
		{"all processes of its server are paused", func(s *devcluster.Server) error { return s.Pause(t.Context()) }, func(s *devcluster.Server) error { return s.Resume() }},
		{"its server dies", func(s *devcluster.Server) error { return s.Kill(t.Context()) }, func(s *devcluster.Server) error { return s.Start(t.Context()) }},
	} {
		for range 5 {
			add()
		}
		must(t, fault.do(home))
		other := c.Other(home.Name)
		next := ""
		c.Eventually("the instance runs on another server when "+fault.what, func() bool {
			v, err := c.View(other, "db")
			if err != nil || v.GetStatus().GetHealthy() != 1 {
				return false
			}
			next = v.GetStatus().GetInstances()[0].GetStatus().GetServerName()
			return next != home.Name
		})
		add()
		must(t, fault.undo(home))
		home = c.ByName(next)
		c.Healthy(home, "dbdata")
	}
	if runs := c.ExclusiveRuns(id, time.Time{}); len(runs) < 6 {
		t.Errorf("recorded only %d runs", len(runs))
	}
}

// TestExamples checks that the example apps work despite a server failure. The primes app computes
// the right result across all servers. The tickets app elects a leader and never issues a number
// twice.
func TestExamples(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "app", "run", "primes", harness.StaticBinary(t, "primes", "./examples/primes"), "--instances", "all", "--memory", "64MiB")
	c.Argon(s, "app", "run", "tickets", harness.StaticBinary(t, "tickets", "./examples/tickets"), "--instances", "3", "--memory", "64MiB", "--publish", "8080:80")
	given := map[string]bool{}
	draw := func(n int) {
		t.Helper()
		for end := len(given) + n; len(given) < end; {
			c.Eventually("a ticket is issued", func() bool {
				for server := range 2 {
					if ticket := c.Get("http://" + c.S(server+1).Address + ":8080/"); ticket != "" {
						if given[ticket] {
							t.Fatalf("ticket %s was issued twice", ticket)
						}
						given[ticket] = true
						return true
					}
				}
				return false
			})
		}
	}
	draw(150)
	must(t, c.S(3).Kill(t.Context()))
	draw(150)
	c.Argon(s, "app", "restart", "tickets")
	draw(50) // the restart has replaced all instances
	c.Eventually("the prime count is correct", func() bool {
		out, err := s.Exec(t.Context(), "app", "logs", "primes")
		return err == nil && strings.Contains(out, "there are 1270607 primes below 20000000")
	})
}

// adder returns a function that asks an app to increment the counter stored on the app's volume.
// The function reaches the app through the given published port. The counter must never decrease.
func adder(c *harness.Cluster, port string) func() {
	t, number := c.T, 0
	return func() {
		t.Helper()
		c.Eventually("the app increments its counter", func() bool {
			for _, s := range c.Servers() {
				var n int
				if _, err := fmt.Sscan(c.Get("http://"+s.Address+":"+port+"/add"), &n); err == nil {
					if n <= number {
						t.Fatalf("counter is %d after %d", n, number)
					}
					number = n
					return true
				}
			}
			return false
		})
	}
}
