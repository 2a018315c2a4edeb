package e2e_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// composeProject imports the image of the test project, and returns a copy of its directory.
func composeProject(t *testing.T, c *harness.Cluster) string {
	path, err := exec.LookPath("busybox")
	must(t, err)
	busybox, err := os.ReadFile(path)
	must(t, err)
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	must(t, w.WriteHeader(&tar.Header{Name: "bin/sh", Mode: 0o755, Size: int64(len(busybox))}))
	_, err = w.Write(busybox)
	must(t, errors.Join(err, w.Close()))
	image, err := mutate.AppendLayers(empty.Image, static.NewLayer(layer.Bytes(), types.DockerUncompressedLayer))
	must(t, err)
	dir := t.TempDir()
	must(t, tarball.WriteToFile(filepath.Join(dir, "image.tar"), name.MustParseReference("busybox:test"), image))
	c.Argon(c.S(1), "image", "import", "busybox", filepath.Join(dir, "image.tar"))
	must(t, os.CopyFS(dir, os.DirFS("testdata/compose")))
	return filepath.Join(dir, "shop")
}

// TestCompose takes a Compose project through its first start, an update, a removal that keeps the
// data, and the loss of a server.
func TestCompose(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s, dir := c.S(1), composeProject(t, c)
	page := func(prefix string) (text string) {
		t.Helper()
		c.Eventually("the page starts with "+prefix, func() bool {
			text = c.Get("http://" + s.Address + ":8080/")
			return strings.HasPrefix(text, prefix)
		})
		return text
	}
	c.Argon(s, "apply", "-f", dir)
	id := strings.Fields(page("hello sesame "))[2]
	if logs := c.Argon(s, "app", "logs", "shop-web", "--lines", "0"); strings.Contains(logs, "too early") {
		t.Errorf("the web service did not wait for the database:\n%s", logs)
	}
	c.Argon(s, "diff", "-f", dir)

	must(t, os.WriteFile(filepath.Join(dir, "password.txt"), []byte("swordfish"), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "web.env"), []byte("GREETING=welcome"), 0o600))
	c.Argon(s, "apply", "-f", dir)
	page("welcome swordfish " + id)

	// The changed job needs the database's volume, and the old network must release its addresses.
	file := filepath.Join(dir, "compose.yaml")
	text, err := os.ReadFile(file)
	must(t, err)
	must(t, os.WriteFile(file, []byte(strings.NewReplacer("sleep 2;", "sed -i s/$$/-migrated/ /data/id;", "front", "edge").Replace(string(text))), 0o600))
	c.Argon(s, "apply", "-f", dir, "--prune", "--yes")
	page("welcome swordfish " + id + "-migrated")

	c.Argon(s, "delete", "-f", dir)
	c.ArgonFails(s, "app", "show", "shop-db")
	c.Argon(s, "apply", "-f", dir)
	page("welcome swordfish " + id)

	c.Healthy(s, "shop-db-data")
	db, err := c.View(s, "shop-db")
	must(t, err)
	victim := c.ByName(db.GetStatus().GetInstances()[0].GetStatus().GetServerName())
	s = c.Other(victim.Name)
	must(t, victim.Kill(t.Context()))
	page("welcome swordfish " + id)
}

// TestFailedUpdateIsReported breaks a service whose rollback ends while the command waits for another.
func TestFailedUpdateIsReported(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s, dir := c.S(1), composeProject(t, c)
	write := func(a, b string) {
		service := func(script string) string {
			return "{image: 'busybox:test', stop_grace_period: 1s, command: [/bin/sh, -c, '" + script + "']}"
		}
		text := "{name: shop, services: {a: " + service(a) + ", b: " + service(b) + "}}"
		must(t, os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(text), 0o600))
	}
	expect := func(output, want string) {
		t.Helper()
		if !strings.Contains(output, want) {
			t.Errorf("the output lacks %q:\n%s", want, output)
		}
	}
	write("sleep 1d", "sleep 1d")
	c.Argon(s, "apply", "-f", dir)
	write("sleep 2d", "echo missing setting; sleep 1; exit 1")
	expect(c.ArgonFails(s, "apply", "-f", dir), "shop-b: update failed")
	c.Argon(s, "app", "scale", "shop-b", "1") // This waits for the removal of the failed instance.
	expect(c.Argon(s, "app", "ls"), "revision 2 failed and was rolled back")
	for _, server := range c.Servers() {
		expect(c.Argon(server, "app", "logs", "shop-b"), "missing setting")
	}

	c.Argon(s, "app", "stop", "shop-b")
	c.Argon(s, "app", "rollback", "shop-b", "--to", "2")
	expect(c.ArgonFails(s, "app", "start", "shop-b"), "update failed")
}

// TestWebCompose loads and removes a Compose project in a browser.
func TestWebCompose(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	runPlaywright(c, "compose", "ARGON_TEST_COMPOSE="+composeProject(t, c))
}

// TestComposeHandover swaps two ports, adds an init job and renames a service. The service mounts its volume twice.
func TestComposeHandover(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s, dir := c.S(1), composeProject(t, c)
	const (
		common = "image: 'busybox:test', stop_grace_period: 1s, "
		sleep  = common + "command: [/bin/sh, -c, 'sleep 1d'], "
		db     = sleep + "volumes: ['data:/ro:ro', 'data:/rw'], "
		job    = "init: {" + common + "volumes: [data:/d], command: [/bin/sh, -c, 'echo init >>/d/log']}, "
		awaits = "depends_on: {init: {condition: service_completed_successfully}}, "
	)
	for _, step := range []struct{ name, services, port, want string }{
		{"a", "a: {" + db + "ports: ['8080:80']}", "8081", "a"},
		{"a", job + "a: {" + db + awaits + "ports: ['8081:80']}", "8080", "a init a"},
		{"b", "b: {" + db + "ports: ['8081:80']}", "8080", "a init a b"},
	} {
		text := "{name: shop, x-argon: {volume_size: 64MiB}, volumes: {data: {}}, services: {" + step.services +
			", web: {" + sleep + "ports: ['" + step.port + ":80']}}}"
		must(t, os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(text), 0o600))
		c.Argon(s, "apply", "-f", dir, "--prune", "--force", "--yes")
		script := "echo " + step.name + " >>/rw/log; (echo wrong >>/ro/log) 2>/dev/null; cat /ro/log"
		log := c.Argon(s, "app", "exec", "shop-"+step.name, "--", "/bin/sh", "-c", script)
		if got := strings.Join(strings.Fields(log), " "); got != step.want {
			t.Fatalf("the volume has %q, want %q", got, step.want)
		}
	}
}

// TestRestartPolicies counts the starts of services that exit with the code in their environment.
func TestRestartPolicies(t *testing.T) {
	t.Parallel()
	c := startImageCluster(t)
	c.dir = composeProject(t, c.Cluster)
	service := func(restart string, code int) string {
		return fmt.Sprintf("{image: 'busybox:test', restart: '%s', expose: [80], command: [/bin/sh, -c, 'echo began; exit %d']}", restart, code)
	}
	expect := func(name string, starts int, done, failed uint32) {
		t.Helper()
		c.Eventually(name+" stays stopped", func() bool {
			v, err := c.View(c.S(1), name)
			return err == nil && v.GetStatus().GetDone() == done && v.GetStatus().GetFailed() == failed &&
				v.GetStatus().GetInstances()[0].GetStatus().GetAssignedServerId() == ""
		})
		if got := strings.Count(c.Argon(c.S(1), "app", "logs", name), "began"); got != starts {
			t.Errorf("%s has started %d times, want %d", name, got, starts)
		}
	}
	c.write("compose.yaml", "{name: shop, services: {init: %s}}", service("on-failure", 0))
	c.prints("apply -f .", "")
	expect("shop-init", 1, 1, 0)
	c.prints("apply -f .", "nothing to change")
	c.prints("app start shop-init", "1 done")
	expect("shop-init", 2, 1, 0)

	c.write("compose.yaml", "{name: shop, services: {once: %s, thrice: %s}}", service("no", 3), service("on-failure:2", 3))
	c.refuses("apply -f .", "exit status 3")
	expect("shop-once", 1, 0, 1)
	expect("shop-thrice", 3, 0, 1)
	c.prints("app stop shop-once", "")
	c.refuses("app start shop-once", "exit status 3")
	expect("shop-once", 2, 0, 1)
	c.prints("app update shop-thrice --restart always -- /bin/sh -c cat>/dev/null</dev/ptmx", "1 of 1")
}
