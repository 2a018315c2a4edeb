package e2e_test

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/test/harness"
)

// TestUpdateUnderLoad updates an app while clients open connections through every server.
func TestUpdateUnderLoad(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	for _, tt := range []struct{ instances, health string }{{"1", "none"}, {"1", "http:80/"}, {"3", "http:80/"}} {
		c.Argon(s, "app", "run", "web", harness.Program(t), "--instances", tt.instances, "--health", tt.health, "--publish", "8080:80", "--memory", "64MiB", "--", "one")
		sent, failed := underLoad(c, func() {
			c.Argon(s, "app", "update", "web", "--", "two")
			c.ArgonFails(s, "app", "update", "web", "--", "fail")
		})
		t.Logf("%+v: %d of %d connections failed", tt, failed, sent)
		if page := c.Get("http://" + s.Address + ":8080/"); failed > 0 || !strings.HasSuffix(page, " two") {
			t.Errorf("%+v: %d connections failed, and the app responds with %q", tt, failed, page)
		}
		c.Argon(s, "app", "rm", "web", "--force", "--yes")
	}
}

// underLoad sends requests to port 8080 of every server while action runs, each on a new connection.
func underLoad(c *harness.Cluster, action func()) (sent, failed int64) {
	var requests, failures atomic.Int64
	var done atomic.Bool
	var clients sync.WaitGroup
	stop := func() {
		done.Store(true)
		clients.Wait()
	}
	defer stop()
	for _, s := range c.Servers() {
		url := "http://" + s.Address + ":8080/"
		c.Eventually("the app responds at "+url, func() bool { return c.Get(url) != "" })
		clients.Go(func() {
			for pace := time.Tick(10 * time.Millisecond); !done.Load(); <-pace {
				if requests.Add(1); c.Get(url) == "" {
					failures.Add(1)
				}
			}
		})
	}
	action()
	stop()
	return requests.Load(), failures.Load()
}

// TestLiveness uses an image that has no shell.
func TestLiveness(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "app", "run", "web", harness.Program(t), "--singleton", "--health", "run:/web absent /tmp/broken", "--health-interval", "1s")
	breakInstance := func(outcome string, reached func(*argonv1.MachineStatus) bool) {
		c.Argon(s, "app", "exec", "web", "--", "/web", "add", "/tmp/broken")
		c.Eventually(outcome, func() bool {
			v, err := c.View(s, "web")
			return err == nil && reached(v.GetStatus().GetInstances()[0].GetStatus())
		})
	}
	const reason = "health check failed: command ended with exit status 1"
	breakInstance("the instance is restarted", func(s *argonv1.MachineStatus) bool {
		return s.GetState() == argonv1.MachineState_MACHINE_STATE_RUNNING && !s.GetUnhealthy() && strings.Contains(s.GetLastFailure(), reason)
	})
	c.Argon(s, "app", "update", "web", "--health-restart=false")
	breakInstance("the instance is unhealthy", func(s *argonv1.MachineStatus) bool { return s.GetUnhealthy() && s.GetReason() == reason })
	if out := c.ArgonFails(s, "app", "exec", "web", "--", "/web", "absent", "/tmp/broken"); !strings.Contains(out, "exit status 1") {
		t.Errorf("the unhealthy instance did not keep running: %s", out)
	}
	if !strings.Contains(c.Argon(s, "app", "logs", "web", "--lines", "0"), "/tmp/broken exists") {
		t.Error("the log lacks the probe's output")
	}
}

// TestInitJob passes a volume between an app and the job that the app depends on, and then clones it.
func TestInitJob(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	expectNumber := func(want string) {
		t.Helper()
		c.Eventually("the app reads the number "+want, func() bool {
			return strings.HasSuffix(c.Get("http://"+s.Address+":8080/file/data/number"), " "+want+" <nil>")
		})
	}
	const volume = "data:/data,size=64MiB"
	c.Argon(s, "app", "run", "web", harness.Program(t), "--volume", volume, "--publish", "8080:80", "--depends-on", "init:completed", "--no-wait")
	c.Eventually("the wait is shown", func() bool { return strings.Contains(c.Argon(s, "app", "ls"), "waiting for job init to complete") })
	c.Argon(s, "app", "run", "init", harness.Program(t), "--job", "--volume", volume, "--", "add", "/data/number")
	expectNumber("1")
	c.Argon(s, "volume", "clone", "data", "copy")

	c.Argon(s, "app", "stop", "web")
	c.Argon(s, "app", "start", "init")
	c.Argon(s, "app", "start", "web")
	expectNumber("2")

	c.Argon(s, "volume", "rename", "copy", "earlier")
	c.Argon(s, "app", "update", "web", "--remove-volume", "data", "--volume", "earlier:/data")
	expectNumber("1")
}
