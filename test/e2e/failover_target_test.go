package e2e_test

import (
	"path/filepath"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestFailoverTarget checks that the server that takes an app over has unpacked its image before, also if it is confined.
func TestFailoverTarget(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := imageCluster{harness.Up(t, devcluster.Options{Servers: 4, Netns: true}), t.TempDir()}
	c.prints("cluster set --balance off", "")
	c.prints("server set s1 --roles vote,store", "")
	for _, name := range []string{"s2", "s3", "s4"} {
		c.prints("server set "+name+" --roles compute", "")
	}
	for _, s := range c.Servers()[1:] { // While two voters are left, the loss of either would cost the quorum.
		awaitLiveServer(c.Cluster, s.Name, "has no vote", func(s *argonv1.Server) bool {
			return s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_CLIENT
		})
	}
	unpackedOn := func(not string) (server string) {
		c.Eventually("a server other than "+not+" has unpacked the image", func() bool {
			for _, s := range c.Servers() {
				trees, _ := filepath.Glob(filepath.Join(s.Dir, "apps", strings.Repeat("?", 26), "config.json"))
				if server = s.Name; len(trees) > 0 && !strings.Contains(not, server) {
					return true
				}
			}
			return false
		})
		return server
	}
	c.prints("app run web "+harness.Program(t)+" --memory 64MiB --env PASSWORD=secret --stop-timeout 1s", "")
	home := c.Running(c.S(1), "web-1")
	target := unpackedOn(home)
	must(t, c.ByName(home).Kill(t.Context()))
	if got := c.Running(c.S(1), "web-1", home); got != target {
		t.Fatalf("the instance runs on %s, but %s had prepared its image", got, target)
	}

	last := unpackedOn(home + target)
	c.prints("server drain "+target+" --allow-downtime --yes", "")
	if got := c.Running(c.S(1), "web-1", target); got != last {
		t.Errorf("after the drain, the instance runs on %s instead of %s", got, last)
	}
}
