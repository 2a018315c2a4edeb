package e2e_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// burnInOutcomes parses the JSON report of a burn-in, and returns the outcome of each "SERVER CHECK".
func burnInOutcomes(t *testing.T, text string) map[string]string {
	t.Helper()
	var report struct {
		Results []struct{ Server, Check, Outcome, Detail string }
	}
	must(t, json.NewDecoder(strings.NewReader(text)).Decode(&report))
	outcomes := map[string]string{}
	for _, r := range report.Results {
		t.Logf("%+v", r)
		outcomes[strings.TrimSpace(r.Server+" "+r.Check)] = r.Outcome
	}
	return outcomes
}

// serverChecks lists the checks that every server with workloads must pass, even if its kernel lacks NFS.
var serverChecks = []string{"app", "app volume", "network", "machine", "machine disk", "checkpoint", "live migration"}

func TestBurnIn(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true})
	s := c.S(1)
	must(t, os.Symlink(harness.Kernel(t), filepath.Join(s.Dir, "kernel")))
	hasProject := func() bool { return strings.Contains(c.Argon(s, "project", "ls"), "burn-in") }

	c.Argon(s, "project", "create", "burn-in")
	if said := c.ArgonFails(s, "cluster", "burn-in", "--clean"); !strings.Contains(said, "left alone") {
		t.Errorf("cleaning a user's project: %s", said)
	}
	c.Argon(s, "project", "rm", "burn-in")

	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		cmd := s.Command(t.Context(), "cluster", "burn-in")
		progress, err := cmd.StderrPipe()
		must(t, err)
		must(t, cmd.Start())
		c.Eventually("the burn-in has created a machine", func() bool {
			return hasProject() && strings.Contains(c.Argon(s, "--project", "burn-in", "machine", "ls"), "guest-1")
		})
		must(t, progress.Close()) // An interruption also ends a reader such as tee.
		must(t, cmd.Process.Signal(signal))
		if cmd.Wait() == nil {
			t.Errorf("the burn-in succeeded despite %v", signal)
		}
		if signal == syscall.SIGKILL {
			if said := c.ArgonFails(s, "cluster", "burn-in"); !strings.Contains(said, "--clean") {
				t.Errorf("second burn-in: %s", said)
			}
			// A burn-in creates its share only if the kernel has an NFS client.
			if !strings.Contains(c.Argon(s, "--project", "burn-in", "share", "ls"), "files") {
				c.Argon(s, "--project", "burn-in", "share", "create", "files", "--size", "512MiB")
			}
			c.Argon(s, "cluster", "burn-in", "--clean")
		}
		if hasProject() {
			t.Fatalf("the project remains after %v", signal)
		}
	}

	outcomes := burnInOutcomes(t, c.Argon(s, "cluster", "burn-in", "-o", "json"))
	for _, server := range c.Servers() {
		for _, check := range serverChecks {
			if got := outcomes[server.Name+" "+check]; got != "passed" {
				t.Errorf("%s %s: %q", server.Name, check, got)
			}
		}
	}
	if hasProject() {
		t.Error("the project remains")
	}
}
