package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/test/harness"
)

// A server without the vote role runs workloads like any other server: machines and apps run there,
// migrate, fail over and resume from checkpoints. Such a server cannot be used to administer the
// cluster. The voters must still accept every request that the server makes to run its workloads.
func TestNonVotingServer(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 4, Netns: true})
	s, worker := c.S(1), c.S(4)
	c.Argon(s, "server", "set", worker.Name, "--roles", "compute,store")
	c.Eventually("the server has a confined certificate", func() bool {
		return strings.Contains(logOf(t, worker), "renewed server certificate")
	})
	c.ReplaceDaemon(worker, (*devcluster.Server).Reload)
	refusals := func() (all []string) {
		for _, voter := range c.Servers()[:3] {
			for line := range strings.Lines(logOf(t, voter)) {
				if strings.Contains(line, "denied catalog request") {
					all = append(all, voter.Name+": "+line)
				}
			}
		}
		return all
	}

	home := startCounter(t, c, "3")
	if home != worker {
		c.Migrate(s, machine, worker)
	}
	early := refusals() // ignore denials of work that the server started while it still had the vote role
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 3)
	if out := c.Argon(worker, "machine", "ls"); !strings.Contains(out, machine) {
		t.Errorf("machine ls on the confined server:\n%s", out)
	}
	for _, args := range [][]string{{"machine", "stop", machine}, {"token", "create"}, {"client", "create", "eve", t.TempDir() + "/eve"}, {"cluster", "backup", t.TempDir() + "/copy"}} {
		if err := c.ArgonFails(worker, args...); !strings.Contains(err, "run the command on s1, s2 or s3") {
			t.Errorf("argon %v: got %q", args, err)
		}
	}

	c.Argon(s, "machine", "checkpoint", machine, "--name", "then")
	awaitCount(c, w, 3)
	word := filepath.Join(t.TempDir(), "word")
	must(t, os.WriteFile(word, []byte("the-word"), 0o600))
	c.Argon(s, "secret", "set", "word", "--file", word)
	c.Argon(s, "secret", "rotate-key")
	c.Argon(s, "app", "run", "web", harness.Program(t), "--env-secret", "WORD=word", "--instances", "all", "--publish", "8081:80", "--memory", "64MiB", "--health", "http:80/", "--", "one")
	c.Eventually("an instance runs on each server", func() bool {
		v, err := c.View(s, "web")
		return err == nil && v.GetStatus().GetHealthy() == 4
	})
	c.Argon(s, "app", "exec", "web", "--instance", "4", "--", "/web", "ask", "PUT", "/kv/color", "red")
	if keys, _ := os.ReadDir(secret.Dir(worker.Dir)); len(keys) > 0 {
		t.Errorf("the confined server has secret encryption keys: %v", keys)
	}
	c.Argon(s, "app", "rm", "web", "--force", "--yes")

	must(t, worker.Kill(t.Context()))
	c.Running(s, machine, worker.Name)
	awaitCount(c, w, 3)
	must(t, worker.Start(t.Context()))
	c.Healthy(s, machine)
	c.Migrate(s, machine, worker)
	awaitCount(c, w, 3)
	c.Argon(s, "machine", "stop", machine)
	c.Argon(s, "machine", "rm", machine, "--force", "--yes")
	if now := refusals(); len(now) > len(early) {
		t.Errorf("voters denied requests of the confined server:\n%s", strings.Join(now, ""))
	}
}

func logOf(t *testing.T, s *devcluster.Server) string {
	t.Helper()
	b, err := os.ReadFile(s.LogPath())
	must(t, err)
	return string(b)
}
