package e2e_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// Two projects run an app with the same names for everything. Each app must get its own project's
// secret, volume, CA and network, also on a confined server, which holds only part of the catalog.
func TestProjects(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true})
	s, dir, shell := c.S(1), t.TempDir(), shellImage(t)
	c.Argon(s, "server", "set", "s2", "--roles", "compute,store")
	c.Argon(s, "server", "set", "s1", "--roles", "vote,store")
	c.Argon(s, "project", "create", "shop", "--cpus", "1")
	c.Argon(s, "user", "create", "alice", "--no-password")
	c.Argon(s, "role", "grant", "editor", "--user", "alice", "--project", "shop")

	// remote runs the CLI on a client host.
	remote := func(input string, args ...string) (string, error) {
		var out []byte
		err := c.AtClients(func() (err error) {
			cmd := exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"--certs", dir}, args...)...)
			cmd.Stdin = strings.NewReader(input)
			out, err = cmd.CombinedOutput()
			return err
		})
		return string(out), err
	}
	refused := func(want, input string, args ...string) {
		t.Helper()
		if out, err := remote(input, args...); err == nil || !strings.Contains(out, want) {
			t.Errorf("argon %v: got %q, %v; want %q", args, out, err, want)
		}
	}
	token, fingerprint := c.Argon(s, "api-token", "create", "--user", "alice"), regexp.MustCompile(`[0-9a-f]{64}`).FindString(c.Argon(s, "whoami"))
	refused("not trusted yet", token, "login", s.Address, "--token-stdin")
	refused("has the fingerprint", token, "login", s.Address, "--token-stdin", "--ca-fingerprint", "00")
	if out, err := remote(token, "login", s.Address, "--token-stdin", "--ca-fingerprint", fingerprint); err != nil {
		t.Fatalf("log in: %s: %v", out, err)
	}

	seen := map[string][]string{}
	for project, argon := range map[string]func(...string) string{
		"default": func(args ...string) string { return c.Argon(s, args...) },
		"shop": func(args ...string) string {
			out, err := remote("", args...)
			if err != nil {
				t.Fatalf("argon %v: %s: %v", args, out, err)
			}
			return out
		},
	} {
		word := filepath.Join(t.TempDir(), "word")
		must(t, os.WriteFile(word, []byte(project), 0o600))
		argon("secret", "set", "word", "--file", word)
		argon("app", "run", "web", shell, "--memory", "64MiB", "--singleton", "--env-secret", "WORD=word", "--volume", "data:/data",
			"--", "sh", "-c", "echo $WORD | tee -a /data/words; exec httpd -f -h /data")
		got := strings.Fields(argon("app", "exec", "web", "--", "sh", "-c",
			`cat /data/words; ip -4 -o addr | grep -o '10\.[0-9.]*' | head -1; cat `+services.Dir+`/ca.pem | md5sum | cut -c1-32`))
		if seen[project] = got; len(got) != 3 || got[0] != project || !strings.Contains(argon("app", "logs", "web"), project) {
			t.Fatalf("the app in %s reports %q", project, got)
		}
		argon("app", "exec", "web", "--", "nc", "-w", "2", got[1], "80", "-e", "true")
	}
	if seen["shop"][2] == seen["default"][2] {
		t.Error("both projects have the same app CA")
	}
	refused("nc: ", "", "app", "exec", "web", "--", "nc", "-w", "2", seen["default"][1], "80", "-e", "true")
	refused("needs the operator role in project default", "", "--project", "default", "app", "logs", "web")
	refused("vCPU quota exceeded", "", "app", "run", "more", harness.Program(t))
	if out, err := remote("", "__complete", "--project", "default", "secret", "rm", ""); err != nil || strings.Contains(out, "word") {
		t.Errorf("completion failed, or lists another project's secret: %v: %s", err, out)
	}
	c.Argon(s, "user", "rm", "alice")
	refused("argon login", "", "app", "ls")
}
