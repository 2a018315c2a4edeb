package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/test/harness"
)

// The test repeatedly kills all servers during a rotation of the secret encryption key, at a
// slightly later point each time. Repeating the rotation command must complete the rotation: apps
// can read their secret, and no server keeps an old key.
func TestRotateKey(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	word := filepath.Join(t.TempDir(), "word")
	must(t, os.WriteFile(word, []byte("the-word"), 0o600))
	for _, name := range []string{"a", "b", "c"} {
		c.Argon(s, "secret", "set", name, "--file", word)
	}
	c.Argon(s, "app", "run", "env", harness.Program(t), "--memory", "64MiB", "--instances", "all", "--publish", "8080:80", "--env-secret", "WORD=a")
	keys := func(s *devcluster.Server) string {
		var names []string
		files, err := os.ReadDir(secret.Dir(s.Dir))
		must(t, err)
		for _, f := range files {
			names = append(names, f.Name())
		}
		return strings.Join(names, " ")
	}
	first := keys(s)
	for _, after := range []time.Duration{50 * time.Millisecond, 150 * time.Millisecond, 300 * time.Millisecond} {
		var rotating sync.WaitGroup
		rotating.Go(func() { _, _ = s.Exec(t.Context(), "secret", "rotate-key") }) // may fail when the server is killed
		time.Sleep(after)
		for _, s := range c.Servers() {
			must(t, s.Kill(t.Context()))
		}
		rotating.Wait()
		started := make(chan error, len(c.Servers()))
		for _, s := range c.Servers() { // each start waits for quorum
			go func() { started <- s.Start(t.Context()) }()
		}
		for range c.Servers() {
			must(t, <-started)
		}
		must(t, c.WaitReady(t.Context()))
		c.Argon(c.S(2), "secret", "rotate-key")
	}
	c.Eventually("the app has its secret", func() bool {
		return strings.Contains(c.Get("http://"+c.S(3).Address+":8080/env"), "WORD=the-word\n")
	})
	c.Argon(s, "app", "restart", "env")
	c.Eventually("restarted instances have the secret", func() bool {
		return strings.Contains(c.Get("http://"+c.S(3).Address+":8080/env"), "WORD=the-word\n")
	})
	for _, s := range c.Servers() {
		c.Eventually(s.Name+" has deleted the first key", func() bool { return !strings.Contains(keys(s), first) })
	}
}
