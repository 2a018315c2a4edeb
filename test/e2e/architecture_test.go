package e2e_test

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/test/harness"
)

var updateDocs = flag.Bool("update-docs", false, "rewrite the table in docs/how-to/architectures.md")

// firmwareBanners holds what the firmware prints on the boards for which Debian has no kernel. The
// firmware of hppa powers the machine off if it finds nothing to boot, so its console may be gone.
var firmwareBanners = map[string]string{"sparc64": "OpenBIOS", "ppc": "OpenBIOS", "hppa": "", "alpha": ">>>"}

// TestArchitectures runs a machine of each architecture, and compares what has worked with that
// architecture's row in the documentation.
func TestArchitectures(t *testing.T) {
	harness.NeedRoot(t)
	cluster := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(10 * time.Second)}})
	for _, board := range hardware.Boards()[1:] {
		name := record.FormatEnum(board.Architecture)
		t.Run(name, func(t *testing.T) {
			a := foreignMachine{cluster.For(t), cluster.S(1), name, board}
			a.WatchInterval = 500 * time.Millisecond
			awaitCapability(a.Cluster, "s2", board.Capability)
			defer func() { _, _ = a.s.Exec(context.Background(), "machine", "rm", name, "--force", "--yes") }()
			if banner, ok := firmwareBanners[name]; ok {
				a.document(a.runFirmware(banner)...)
			} else {
				a.document(a.runDebian()...)
			}
		})
	}
}

// foreignMachine is a machine that is named after its architecture.
type foreignMachine struct {
	*harness.Cluster
	s     *devcluster.Server
	name  string
	board hardware.Board
}

// runDebian boots the counter guest, and returns the cells of the documentation's table.
func (a foreignMachine) runDebian() []string {
	image, booted := harness.ForeignImage(a.T, a.name), "Debian's kernel, from disk"
	a.Argon(a.s, "image", "import", a.name, image, "--arch", a.name)
	a.Argon(a.s, "image", "import", a.name+"-kernel", image+".kernel", "--format", "kernel")
	checkRefused(a.Cluster, "is for "+a.name+", not x86-64", "machine", "create", a.name, "--image", a.name, "--arch", "x86_64")
	create := []string{"machine", "create", a.name, "--image", a.name, "--on", "s2", "--publish", "8080:80", "--cloud-init"}
	if a.name == "s390x" {
		a.Argon(a.s, "image", "import", "initrd", image+".initrd", "--format", "initrd")
		create, booted = append(create, "--kernel", "s390x-kernel", "--initrd", "initrd", "--cmdline", "quiet console="+a.board.Console), "Debian's kernel, direct boot"
	}
	began := time.Now()
	a.Argon(a.s, create...)
	w := a.Watch(8080, a.s)
	awaitBoot(a.Cluster, w, 1)
	a.T.Logf("booted in %v", time.Since(began))
	const seed = "/dev/$(grep -l seed /sys/block/vd?/serial | cut -d/ -f4)"
	if !a.Console(a.s, a.name).Succeeds("[ $(uname -m) = " + a.name + " ] && grep -qi cidata " + seed) {
		a.T.Error("the guest has another architecture, or no cloud-init seed")
	}
	hotplug := a.hotplug()
	migration := a.moveMemory(w)

	a.Healthy(a.s, a.name)
	home := a.ByName(a.Running(a.s, a.name))
	must(a.T, home.Kill(a.T.Context()))
	defer func() { // The next architecture needs the server, even if this one fails.
		must(a.T, home.Start(a.T.Context()))
		a.Alive(a.s, home)
	}()
	awaitBoot(a.Cluster, w, 2)
	return []string{booted, "yes", migration, hotplug}
}

func (a foreignMachine) hotplug() string {
	a.Argon(a.s, "volume", "create", a.name+"-data", "--size", "16MiB")
	attach := []string{"machine", "set", a.name, "--attach", a.name + "-data"}
	if !hardware.SupportsHotplug(&argonv1.Model{Architecture: a.board.Architecture}) {
		checkRefused(a.Cluster, "does not support disk hot-plug", attach...)
		return "no"
	}
	a.Argon(a.s, attach...)
	console := a.Console(a.s, a.name)
	a.Eventually("the guest has the disk", func() bool { return console.Succeeds("head -c 1 /dev/vdc") })
	return "yes"
}

// moveMemory live-migrates the machine, takes a checkpoint, and resumes the machine from a suspend.
func (a foreignMachine) moveMemory(w *harness.Watcher) string {
	if !a.board.Migratable {
		checkRefused(a.Cluster, "cannot be live-migrated", "machine", "migrate", a.name)
		checkRefused(a.Cluster, "cannot save the memory", "machine", "suspend", a.name)
		return "no"
	}
	a.T.Logf("paused for %v by a live migration", a.Migrate(a.s, a.name, a.S(3)).Downtime)
	awaitBoot(a.Cluster, w, 1)
	a.Argon(a.s, "machine", "checkpoint", a.name)
	a.Argon(a.s, "machine", "suspend", a.name)
	a.Argon(a.s, "machine", "resume", a.name, "--on", "s2")
	awaitBoot(a.Cluster, w, 1)
	return "yes"
}

// runFirmware starts a machine with an empty disk, and returns the cells of the documentation's table.
func (a foreignMachine) runFirmware(banner string) []string {
	a.Argon(a.s, "volume", "create", a.name, "--size", "16MiB")
	a.Argon(a.s, "machine", "create", a.name, "--arch", a.name, "--volume", a.name, "--memory", "256MiB", "--no-wait")
	if banner == "" {
		a.Eventually("the firmware powers the machine off", func() bool {
			return strings.Contains(a.Argon(a.s, "machine", "show", a.name), "powered off from inside")
		})
		return []string{"firmware only", "not tested", "no", "no"}
	}
	a.Running(a.s, a.name)
	a.Console(a.s, a.name).Expect(banner)
	return []string{"firmware only", "not tested", a.moveMemory(nil), a.hotplug()}
}

// document checks or updates the machine's row in the documentation.
func (a foreignMachine) document(results ...string) {
	devices := hardware.Bus(&argonv1.Model{Architecture: a.board.Architecture}) + ", " + cmp.Or(a.board.NIC, "virtio")
	row := fmt.Sprintf("| `%s` | %s | %s | `%s` | %s |", a.name, a.board.Firmware, devices, a.board.Console, strings.Join(results, " | "))
	path := filepath.Join(harness.Root(a.T), "docs/how-to/architectures.md")
	text, err := os.ReadFile(path)
	if err == nil && *updateDocs && !a.T.Failed() {
		text = regexp.MustCompile("(?m)^\\| `"+a.name+"` \\|.*").ReplaceAllLiteral(text, []byte(row))
		err = os.WriteFile(path, text, 0o644)
	}
	if err != nil || !bytes.Contains(text, []byte(row)) {
		a.T.Errorf("%s lacks this row (run the test with -update-docs): %v\n%s", path, err, row)
	}
}

// TestARM64Server adds an emulated arm64 server to an x86-64 cluster.
func TestARM64Server(t *testing.T) {
	harness.NeedRoot(t)
	binary, index := harness.CrossBinary(t, "arm64"), multiArchImage(t)
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(emulatedLease)}})
	s, arm := c.S(1), c.AddServer(harness.ARM64, 0, "arm", binary)
	arm.Join(c)
	awaitCapability(c, "arm", record.CapContainers)

	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "128MiB", "--replicas", "2", "--publish", "8080:80")
	c.Healthy(s, "web")
	w := c.Watch(8080, s)
	awaitBoot(c, w, 1)
	w.Stop()
	checkRefused(c, "cannot cross architectures", "machine", "migrate", "web", "--to", "arm")
	c.Argon(s, "machine", "stop", "web")
	t.Log(c.Argon(s, "volume", "scrub", "web", "--wait"))
	v, err := c.Volume(s, "web")
	if scrub := v.GetStatus().GetScrub(); err != nil || len(v.GetStatus().GetReplicas()) != 2 || scrub.GetRegions() == 0 || scrub.GetRepaired()+scrub.GetUnresolved() > 0 {
		t.Fatalf("want two equal replicas, got %v, %v", v, err)
	}

	c.Argon(s, "app", "run", "both", index, "--instances", "all", "--memory", "64MiB", "--health", "http:80/")
	c.Argon(s, "app", "run", "native", harness.Program(t), "--instances", "all", "--memory", "64MiB")
	for app, want := range map[string][]string{"both": {"arm", "s1"}, "native": {"s1"}} {
		c.Eventually(fmt.Sprintf("app %s is healthy on %v", app, want), func() bool {
			view, _ := c.View(s, app)
			var on []string
			for _, i := range view.GetStatus().GetInstances() {
				if client.IsRunning(i) && !i.GetStatus().GetUnhealthy() {
					on = append(on, i.GetStatus().GetServerName())
				}
			}
			slices.Sort(on)
			return slices.Equal(on, want) && len(view.GetStatus().GetInstances()) == len(want)
		})
	}
}

// multiArchImage returns the path of an OCI layout with the test app for amd64 and arm64.
func multiArchImage(t *testing.T) string {
	dir := t.TempDir()
	var archive bytes.Buffer
	_, err := rootfs.WriteAll(&archive, []string{"amd64", "arm64"}, func(architecture string) (*rootfs.Image, error) {
		path := filepath.Join(dir, architecture)
		build := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", path, "../program")
		build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH="+architecture)
		if err := harness.Make(path, build); err != nil {
			return nil, err
		}
		return rootfs.Load(path, rootfs.LoadOptions{Architecture: architecture})
	})
	path := filepath.Join(dir, "image.tar")
	if err = cmp.Or(err, os.WriteFile(path, archive.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	return path
}
