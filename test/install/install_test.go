// Package install_test runs the commands of the getting-started guide on fresh Debian servers. The
// scenario ends with a machine and a web page that survive a server failure.
//
// The package contains that one scenario and the simulated hosts, which run systemd in namespaces.
// Tests of an installed cluster belong in test/e2e.
package install_test

import (
	"archive/tar"
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/argon-cluster/argon/internal/host/install"
	"github.com/argon-cluster/argon/test/harness"
)

// maxGuideCommands is the maximum number of commands that the getting-started guide may need to get
// from freshly installed servers to the first machine. One of them opens the console.
const maxGuideCommands = 9

// step is a command from the guide and the server that it runs on.
type step struct{ host, line string }

func (s step) createsMachine() bool { return strings.Contains(s.line, "machine create") }

// The guide's instructions that are not commands.
const powerOff, saveCompose = "Cut the power", "Save this file"

var (
	prompt      = regexp.MustCompile(`^ *(s1|s2|w)# +(.*)$`)
	instruction = regexp.MustCompile(`^\d\. (` + powerOff + `|` + saveCompose + `)`)
	yamlBlock   = regexp.MustCompile("(?s)```yaml\n(.*?)```")
)

// readGuide returns the steps and the Compose file in docs/getting-started.md.
func readGuide(t *testing.T) (steps []step, compose string) {
	t.Helper()
	page, err := os.ReadFile("../../docs/getting-started.md")
	must(t, err)
	for line := range strings.SplitSeq(strings.ReplaceAll(string(page), "\\\n", " "), "\n") {
		if m := prompt.FindStringSubmatch(line); m != nil {
			steps = append(steps, step{m[1], m[2]})
		} else if m := instruction.FindStringSubmatch(line); m != nil {
			steps = append(steps, step{"s1", m[1]})
		}
	}
	return steps, yamlBlock.FindStringSubmatch(string(page))[1]
}

// goEnvironment lets a host share the test machine's Go module and build caches.
var goEnvironment []string

func shareGo(t *testing.T, h *host) {
	// Use the test machine's trusted CAs, because it may be behind a proxy.
	goEnvironment = []string{"SSL_CERT_FILE=/etc/ssl/trusted-by-tester.crt"}
	trusted, err := os.ReadFile("/etc/ssl/certs/ca-certificates.crt")
	must(t, err)
	h.write("/etc/ssl/trusted-by-tester.crt", string(trusted))
	for _, name := range []string{"GOMODCACHE", "GOCACHE", "GOPROXY", "GOSUMDB", "GONOSUMDB", "GOPRIVATE"} {
		out, err := exec.CommandContext(t.Context(), "go", "env", name).Output()
		must(t, err)
		value := strings.TrimSpace(string(out))
		if value == "" {
			continue
		}
		goEnvironment = append(goEnvironment, name+"="+value)
		if strings.HasPrefix(value, "/") {
			h.bind(value, value)
		}
	}
	// A different Go version would spend minutes recompiling everything.
	root, err := exec.CommandContext(t.Context(), "go", "env", "GOROOT").Output()
	must(t, err)
	h.bind(strings.TrimSpace(string(root)), "/usr/local/go")
}

// TestGuide follows the guide, in order, on three fresh Debian servers with nothing else installed.
func TestGuide(t *testing.T) {
	harness.NeedRoot(t)
	if testing.Short() {
		t.Skip("builds a Debian root file system and installs on three hosts")
	}
	steps, compose := readGuide(t)
	if n := 1 + slices.IndexFunc(steps, step.createsMachine); n == 0 || n > maxGuideCommands {
		t.Fatalf("the guide needs %d commands for a machine, want 1 to %d: %q", n, maxGuideCommands, steps)
	}
	base := filepath.Join(harness.Root(t), "build", "root")
	if err := harness.Make(base, exec.CommandContext(t.Context(), "./root.sh", base)); err != nil {
		t.Fatal(err)
	}

	// Commands that need internet access run in a chroot, while the simulated host is powered off.
	first := newHost(t, "first", base)
	first.prepare()
	shareGo(t, first)
	source := filepath.Join(t.TempDir(), "argon.git")
	first.runOutside("git", "clone", "--quiet", "--bare", "--dissociate", harness.Root(t), source) // a full copy, because the host cannot see other directories
	first.bind(source, "/src")
	first.write("/etc/gitconfig", "[url \"file:///src\"]\n\tinsteadOf = https://github.com/argon-cluster/argon\n[safe]\n\tdirectory = *\n")
	for len(steps) > 0 && !strings.Contains(steps[0].line, "argon server install") {
		first.sh(steps[0].line)
		steps = steps[1:]
	}
	installOffline(t, first)
	packageInstalls(t, base, first)
	first.sh("apt-get install -y --no-install-recommends curl")
	installed := first.upper
	first.unmount()

	g := &guideRunner{t: t, hosts: map[string]*host{}, net: newNetwork(t), compose: compose}
	nas := t.TempDir()
	for name, address := range map[string]string{"s1": "10.0.0.1", "s2": "10.0.0.2", "w": "10.0.0.3"} {
		h := newHost(t, name, installed, base)
		if name != "s1" {
			h.remove(install.Files...)
		}
		if name == "w" { // a witness needs no QEMU, and this host cannot download it
			h.remove("/usr/bin/qemu-system-x86_64", "/usr/bin/qemu-img")
		}
		h.bind(nas, "/mnt/nas")
		h.boot(g.net, address)
		g.hosts[name] = h
	}
	for _, s := range steps {
		g.follow(s)
	}
	checkUninstall(t, g.hosts["s2"])
}

// installOffline installs Argon on a simulated host that is powered off. The installation must add
// any missing packages and enable the server to start at boot.
func installOffline(t *testing.T, h *host) {
	t.Helper()
	_, said := h.sh("argon/bin/argon server install")
	for _, want := range []string{"installing iproute2 qemu-system-x86 qemu-utils", "wrote " + install.BinaryPath, "will start at the next boot"} {
		if !strings.Contains(strings.Replace(said, "installing qemu", "installing iproute2 qemu", 1), want) {
			t.Errorf("server install printed %q, want it to contain %q", said, want)
		}
	}
	for _, f := range install.Files {
		if !h.has(f) {
			t.Errorf("%s is missing", f)
		}
	}
	if _, said := h.sh("argon/bin/argon server install"); strings.Contains(said, "wrote") {
		t.Errorf("second install wrote files: %q", said)
	}
	if _, said, err := h.try("argon server install --init"); err == nil || !strings.Contains(said, "because systemd is not running") {
		t.Errorf("with --init: %v, %q", err, said)
	}
}

// packageInstalls builds the Debian package and installs it.
func packageInstalls(t *testing.T, base string, builder *host) {
	t.Helper()
	builder.sh("make -C argon deb-amd64")
	deb, err := os.ReadFile(filepath.Join(builder.root, "root/argon/bin/argon_amd64.deb"))
	must(t, err)
	h := newHost(t, "package", base)
	h.prepare()
	h.write("/root/argon.deb", string(deb))
	h.sh("apt-get update && apt-get install -y --no-install-recommends ./argon.deb")
	for _, f := range []string{"/usr/lib/sysctl.d/60-argon.conf", "/usr/share/bash-completion/completions/argon", "/etc/systemd/system/multi-user.target.wants/argon.service"} {
		if !h.has(f) {
			t.Errorf("the package did not install %s", f)
		}
	}
	h.sh("systemctl is-enabled argon && argon --help")
	if _, said := h.sh("argon server install --witness"); !strings.Contains(said, "installed as a package") || h.has(install.BinaryPath) {
		t.Errorf("server install with the package installed: %q", said)
	}
	checkPurged := func() {
		for _, f := range []string{"/usr/bin/argon", "/etc/systemd/system/multi-user.target.wants/argon.service"} {
			if h.has(f) {
				t.Errorf("%s remains after the package is purged", f)
			}
		}
	}
	h.sh("apt-get purge -y argon")
	checkPurged()
	h.sh("dpkg --install argon.deb && argon server uninstall --yes")
	checkPurged()
	h.unmount()
}

// guideRunner follows the guide on running hosts.
type guideRunner struct {
	t     *testing.T
	hosts map[string]*host
	net   *network
	join  string // the join command that `argon token create` printed
	// compose is the guide's Compose file, and request is its command that requests a page from that project.
	compose string
	request step
}

// follow performs one step.
func (g *guideRunner) follow(s step) {
	g.t.Helper()
	switch s.line {
	case powerOff:
		g.checkFailover()
	case saveCompose:
		g.hosts[s.host].write("/root/compose.yaml", g.compose)
		g.importWebServer(g.hosts[s.host])
	default:
		g.run(s)
	}
}

// importWebServer gives the cluster an image with the name in the Compose file, because the hosts cannot reach a registry.
func (g *guideRunner) importWebServer(h *host) {
	tag, err := name.NewTag(regexp.MustCompile(`image: (\S+)`).FindStringSubmatch(g.compose)[1])
	must(g.t, err)
	busybox, err := os.ReadFile("/bin/busybox")
	must(g.t, err)
	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	must(g.t, archive.AddFS(fstest.MapFS{
		"busybox": {Data: busybox, Mode: 0o755}, "index.html": {Data: []byte(webPage), Mode: 0o644},
	}))
	must(g.t, archive.Close())
	image, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, Config: v1.Config{Cmd: []string{"/busybox", "httpd", "-f"}},
	})
	must(g.t, err)
	image, err = mutate.AppendLayers(image, static.NewLayer(files.Bytes(), types.DockerUncompressedLayer))
	must(g.t, err)
	must(g.t, tarball.WriteToFile(filepath.Join(h.root, "root/web.tar"), tag, image))
	h.sh("argon image import server web.tar")
}

// webPage is what the web server of importWebServer serves.
const webPage = "the page of the Compose project"

// run runs one command, and checks what the guide says about its output.
func (g *guideRunner) run(s step) {
	g.t.Helper()
	line := s.line
	if rest, is := strings.CutPrefix(line, "curl … | sh"); is {
		g.checkRejectsWrongPin(g.hosts[s.host])
		line = g.join + rest
	}
	// The hosts have no internet access, so substitute an image built from this tree.
	line = regexp.MustCompile(`https://\S+\.qcow2`).ReplaceAllString(line, "./tiny.img")
	if s.createsMachine() {
		image, err := os.ReadFile(harness.TinyImage(g.t))
		must(g.t, err)
		g.hosts[s.host].write("/root/tiny.img", string(image))
		g.hosts[s.host].write("/root/.ssh/id_ed25519.pub", "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ1PiPyB0dWEJAHFEVM1TrJeXvkMf9MJi0R7BkHQGh0z alice\n")
	}
	stdout, stderr := g.hosts[s.host].sh(line)
	g.t.Logf("%s%s", stdout, stderr)
	for _, said := range strings.Split(stderr, "\n") {
		if said = strings.TrimSpace(said); strings.HasPrefix(said, "curl ") {
			g.join = said
		}
	}
	if strings.Contains(line, "--resolve") {
		g.request = s
	}
	for command, want := range map[string]string{
		"argon web": `https://10.0.0.\d:7440/\S+`, "--resolve": webPage, "backup ls": `(?s)machine/web|web +machine`,
		"argon events": `(?s)machine-lost.*machine-placed`,
	} {
		if strings.Contains(line, command) && !regexp.MustCompile(want).MatchString(stdout) {
			g.t.Errorf("the output of %q does not match %q", line, want)
		}
	}
}

// checkRejectsWrongPin runs the join command with a pinned public key hash that does not match the
// server's key. It checks that the joining host executes nothing that was downloaded from that
// server.
func (g *guideRunner) checkRejectsWrongPin(h *host) {
	g.t.Helper()
	other := regexp.MustCompile(`sha256//\S+`).ReplaceAllString(g.join, "sha256//"+strings.Repeat("A", 43)+"=")
	if other == g.join {
		g.t.Fatalf("no public key pin in %q", g.join)
	}
	// The shell at the end of the pipeline gets no input and exits successfully.
	if _, said, _ := h.try(other); !strings.Contains(said, "pinned public key") || h.has(install.BinaryPath) {
		g.t.Errorf("join with a wrong pin: %q", said)
	}
}

// checkFailover checks the guide's promise: the cluster tolerates the loss of any one server. After that of s1, the machine
// runs on s2, and the page is still served.
func (g *guideRunner) checkFailover() {
	g.t.Helper()
	ask := g.hosts["w"]
	eventually(g.t, "the cluster can tolerate the loss of a server", func() bool {
		out, _, err := ask.try("argon status")
		for _, w := range regexp.MustCompile(`(?m)^warning: .*`).FindAllString(out, -1) {
			if !strings.Contains(w, "KVM") { // the test machine may lack KVM
				return false
			}
		}
		return err == nil && strings.Count(out, " alive ") == 3
	})
	runsOn := func(server string) bool {
		out, _, err := ask.try("argon machine show web")
		return err == nil && regexp.MustCompile(`(?ms)^state +running.*^server +`+server+`$`).MatchString(out)
	}
	if !runsOn("s1") {
		ask.sh("argon machine migrate web --to s1")
	}
	g.hosts["s1"].powerOff()
	eventually(g.t, "the machine runs on the other server", func() bool { return runsOn("s2") })
	g.run(g.request)
}

// checkUninstall uninstalls a server that runs a machine. The server must still be a member of its cluster when it
// is installed again, unless its data was deleted.
func checkUninstall(t *testing.T, h *host) {
	t.Helper()
	h.sh("cp " + install.BinaryPath + " kept && argon server uninstall --yes")
	for _, f := range install.Files {
		if h.has(f) {
			t.Errorf("%s remains", f)
		}
	}
	if out, _, _ := h.try("pgrep -a 'argon|qemu'"); out != "" {
		t.Errorf("processes remain:\n%s", out)
	}
	if out, _ := h.sh("./kept server install"); !strings.Contains(out, "is a member of a cluster") {
		t.Errorf("second installation: %s", out)
	}
	if h.sh("argon server uninstall --delete-data --yes"); h.has("/var/lib/argon") {
		t.Error("the data directory remains")
	}
}
