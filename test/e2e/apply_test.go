package e2e_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestApply applies the shop example and checks that its secret does not appear in plain text on
// any disk. Applying the file again must change nothing. Changing the secret's value must cause the
// instances that use it to be replaced.
func TestApply(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true})
	s, dir := c.S(1), t.TempDir()
	write := func(name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		must(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	c.Argon(s, "app", "run", "app", harness.Program(t), "--memory", "64MiB") // imports the image
	c.Argon(s, "app", "rm", "app", "--force", "--yes")
	example, err := os.ReadFile(filepath.Join(harness.Root(t), "docs", "examples", "shop.yaml"))
	must(t, err)
	text := strings.NewReplacer("postgres:16", "app", "nginx:1.27", "app", "port: 5432", "port: 80", "512MiB", "64MiB").Replace(string(example))
	shop := write("shop.yaml", text)
	if err := c.ArgonFails(s, "apply", "-f", shop); !strings.Contains(err, `secret "db-password" not found`) {
		t.Errorf("apply without the secret: %s", err)
	}
	if out := c.Argon(s, "network", "ls"); strings.Contains(out, "shop") {
		t.Errorf("an invalid file created objects:\n%s", out)
	}
	c.Argon(s, "secret", "set", "db-password", "--file", write("password", "first-word-of-all\n"))
	if out := c.Argon(s, "apply", "-f", shop, "--dry-run"); !strings.Contains(out, "app shop-web: create\n") {
		t.Errorf("unexpected dry run output:\n%s", out)
	}
	c.Argon(s, "apply", "-f", shop)
	if page := c.Get("http://" + c.S(2).Address + ":8080/"); !strings.HasPrefix(page, "shop-web-") {
		t.Errorf("the shop responded with %q", page)
	}
	if out := c.Argon(c.S(2), "apply", "-f", shop); out != "nothing to change\n" {
		t.Errorf("unexpected output of the second apply:\n%s", out)
	}
	text = strings.Replace(text, "{role: web}", "{role: web, team: shop}", 1)
	if out := c.Argon(s, "apply", "-f", write("shop.yaml", text)); out != "app shop-web: change labels role=web → role=web,team=shop\n" {
		t.Errorf("unexpected output after adding a label:\n%s", out)
	}
	c.Eventually("the app's instances have its label", func() bool {
		v, err := c.View(s, "shop-web")
		return err == nil && !slices.ContainsFunc(v.GetStatus().GetInstances(), func(m *argonv1.Machine) bool { return m.GetMeta().GetLabels()["team"] != "shop" })
	})
	one := write("one.yaml", strings.Replace(text, "instances: 2", "instances: 1", 1))
	if out := c.Argon(s, "apply", "-f", one); out != "app shop-web: change spec.instances 2 → 1\n" {
		t.Errorf("unexpected output after removing an instance:\n%s", out)
	}

	c.Argon(s, "app", "run", "env", "--image", "app", "--memory", "64MiB", "--instances", "all", "--publish", "8081:80", "--env-secret", "PASSWORD=db-password")
	sees := func(word string) func() bool {
		return func() bool {
			return strings.Contains(c.Get("http://"+s.Address+":8081/env"), "PASSWORD="+word+"\n")
		}
	}
	c.Eventually("the app has the secret", sees("first-word-of-all"))
	// The test app ignores the reload signal, so this only checks that the secret file is updated
	// without a restart.
	c.Argon(s, "app", "run", "reader", "--image", "app", "--memory", "64MiB", "--publish", "8082:80", "--secret", "db-password", "--reload-signal", "SIGCONT")
	reads := func() (run, word string) {
		run, word, _ = strings.Cut(c.Get("http://"+s.Address+":8082/file/run/secrets/db-password"), " ")
		return run, word
	}
	run, word := reads()
	if !strings.HasPrefix(word, "first-word-of-all") {
		t.Errorf("app read %q from its secret file", word)
	}
	c.Argon(c.S(2), "secret", "set", "db-password", "--file", write("password", "another-word"))
	c.Eventually("the app has the new secret", sees("another-word"))
	c.Eventually("the app that reads the file has the new secret without a restart", func() bool {
		now, word := reads()
		if now != "" && now != run {
			t.Fatal("the instance was replaced")
		}
		return strings.HasPrefix(word, "another-word")
	})
	if err := c.ArgonFails(s, "secret", "rm", "db-password"); !strings.Contains(err, "env, reader, shop-db, shop-web") {
		t.Errorf("removing a secret that is in use: %s", err)
	}
	for _, server := range c.Servers() {
		must(t, filepath.WalkDir(server.Dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() || strings.Contains(path, "/volumes/") {
				return nil // removed, or not a regular file
			}
			if info, err := d.Info(); err != nil || info.Size() > 64<<20 {
				return nil // the ballast file, which only reserves space
			}
			if data, err := os.ReadFile(path); err == nil && (strings.Contains(string(data), "first-word-of-all") || strings.Contains(string(data), "another-word")) {
				t.Errorf("%s contains the secret", path)
			}
			return nil
		}))
	}
}
