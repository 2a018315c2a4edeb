package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/share/cephmount"
	"github.com/argon-cluster/argon/internal/share/fileserver"
	"github.com/argon-cluster/argon/test/harness"
)

// cephShare is a cluster with the Ceph store "big" and the share "home" in it. Commands go to the first server.
type cephShare struct{ *harness.Cluster }

func startCephShare(t *testing.T, servers int) cephShare {
	harness.NeedRoot(t)
	if !cephmount.Available() || !fileserver.CephAvailable() {
		t.Skip("requires the packages ceph-fuse and nfs-ganesha-ceph")
	}
	c := cephShare{harness.Up(t, devcluster.Options{Servers: servers, Netns: true})}
	c.argon("cluster set --balance off")
	createCephStore(t, c.Cluster, "big", c.Servers()...)
	if servers > 1 { // Faults then do not affect the consoles.
		c.argon("server set s1 --roles vote,store")
	}
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := c.S(1).Exec(context.Background(), "app", "logs", "home")
			t.Logf("the file server's log:\n%s", out)
		}
	})
	c.argon("share create home --store big --size 320MiB")
	return c
}

// argon runs a command that consists of the words of line, and the other arguments.
func (c cephShare) argon(line string, args ...string) string {
	c.T.Helper()
	return c.Argon(c.S(1), append(strings.Fields(line), args...)...)
}

// ceph runs the ceph program with the words of line.
func (c cephShare) ceph(line string) string {
	c.T.Helper()
	var out []byte
	must(c.T, c.AtClients(func() (err error) {
		out, err = cephClient(c.S(1)).Run(c.T.Context(), "ceph", strings.Fields(line)...)
		return err
	}))
	return string(out)
}

func (c cephShare) refuses(line, reason string) {
	c.T.Helper()
	if said := c.ArgonFails(c.S(1), strings.Fields(line)...); !strings.Contains(said, reason) {
		c.T.Errorf("%s: got %q, want an error with %q", line, said, reason)
	}
}

// in runs a shell script in an app's instance.
func (c cephShare) in(app, script string) string {
	c.T.Helper()
	return c.argon("app exec "+app+" -- sh -ec", script)
}

func (c cephShare) eventuallyIn(app, script string) {
	c.T.Helper()
	c.Eventually(app+": "+script, func() bool {
		_, err := c.S(1).Exec(c.T.Context(), "app", "exec", app, "--", "sh", "-ec", script)
		return err == nil
	})
}

// shellImage returns an archive of a root file system with BusyBox and flock.
func shellImage(t *testing.T) string {
	const script = `mkdir bin && cp "$(which busybox)" bin && bin/busybox --install bin &&
		tar -chf root.tar bin /usr/bin/flock $(ldd /usr/bin/flock | grep -o '/[^ ]*')`
	cmd := exec.Command("sh", "-c", script)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build the image: %v: %s", err, out)
	}
	return filepath.Join(cmd.Dir, "root.tar")
}

// TestCephShare follows a share in a Ceph store from its creation to its removal.
func TestCephShare(t *testing.T) {
	c := startCephShare(t, 1)
	c.argon("app run web " + shellImage(t) + " --stop-timeout 1s --share home:/data -- sleep 9999")
	c.in("web", "echo first >/data/file")
	for _, step := range []struct {
		name string
		run  func(cephShare)
	}{
		{"ownership", cephShare.checkOwnership},
		{"coherence", cephShare.checkCoherence},
		{"volume", cephShare.checkVolume},
		{"seed", cephShare.checkSeed},
		{"copy", cephShare.checkCopy},
		{"machine", cephShare.checkMachine},
		{"server mount", cephShare.checkServerMount},
		{"independence", cephShare.checkIndependence},
		{"snapshots", cephShare.checkSnapshots},
		{"quota", cephShare.checkQuota},
		{"pending share", cephShare.checkPending},
		{"layout", cephShare.checkLayout},
		{"removal", cephShare.checkRemoval},
	} {
		t.Run(step.name, func(t *testing.T) { step.run(cephShare{c.For(t)}) })
	}
}

func (c cephShare) checkOwnership() {
	c.argon("app run user --image web --user 1000 --stop-timeout 1s --share home:/data --share home:/ro,ro -- sleep 9999")
	c.in("user", "grep first /ro/file; touch /data/mine; touch /ro/new 2>&1 | grep Read-only; (: >/data/file) 2>&1 | grep denied")
	c.in("web", "test $(stat -c %u /data/mine) = 1000; ! mkdir /data/.snap/forged")
	c.argon("app rm user --force --yes")
	c.refuses("share set home --read-only", "mount it directly")
	c.refuses("app run nested --image web --share home:/data --volume v:/data/sub -- true", "inside share home")
	c.refuses("volume move nfs-home --store big", "belongs to a share")
}

// checkCoherence overwrites data that another client has read and keeps open, without changing its size.
func (c cephShare) checkCoherence() {
	c.argon("app run twice --image web --stop-timeout 1s --share home:/a --share home:/b,ro -- sleep 9999")
	c.in("twice", `echo 0 >/a/n; exec 3<>/a/n 4</b/n
		for i in 1 2 3 4; do echo $i | dd of=/a/n conv=notrunc,fsync; grep $i /b/n; done`)
	c.argon("app rm twice --force --yes")
}

// checkVolume checks that an app with a share unmounts its volume cleanly, so that unsynced writes survive.
func (c cephShare) checkVolume() {
	since := time.Now()
	c.argon("app run both --image web --singleton --volume both:/v,size=64MiB,replicas=1 --share home:/data -- sh -c", "trap exit TERM; sleep 9999 & wait")
	c.in("both", "echo unsynced >/v/file")
	c.argon("app restart both")
	c.in("both", "grep unsynced /v/file")
	if forced := c.Events(c.S(1), "instance-stop-forced", since); len(forced) > 0 {
		c.T.Errorf("the instance had to be killed: %v", forced)
	}
	c.argon("app rm both --force --yes")
}

func (c cephShare) checkMachine() {
	c.argon("image import nfs", harness.NFSImage(c.T))
	c.argon("machine create dev --image nfs --memory 160MiB --share home:/mnt/home")
	dev := newShareClient(c.Cluster, c.S(1), "dev")
	dev.mount(shareView(c.Cluster, c.S(1), "home"))
	dev.must("grep first /mnt/home/file && echo guest >/mnt/home/guest && chown 1000 /mnt/home/guest")
	c.in("web", "grep guest /data/guest; test $(stat -c %u /data/guest) = 1000; echo changed >/data/guest")
	dev.must("grep changed /mnt/home/guest")
	c.argon("share deny home machine/dev")
	dev.eventually("! timeout -s KILL 3 df /mnt/home")
	c.argon("machine rm dev --force --yes")
}

func (c cephShare) checkServerMount() {
	dir := filepath.Join(c.T.TempDir(), "home")
	c.argon("share mount home", dir)
	f, err := os.Create(filepath.Join(dir, "server"))
	must(c.T, err)
	c.in("web", "test -e /data/server")
	c.refuses("share rm home --yes", "server s1 at "+dir)
	c.refuses("share unmount home "+dir, "are open")
	must(c.T, f.Close())
	c.argon("app stop", regexp.MustCompile(`mount-\w+`).FindString(c.argon("app ls")))
	if _, err := os.Create(filepath.Join(dir, "local")); !errors.Is(err, os.ErrPermission) {
		c.T.Errorf("writing to the mount point without the share: got %v, want a permission error", err)
	}
	c.argon("share unmount home", dir)
	c.refuses("share mount home --on s1 "+filepath.Dir(dir), "not empty")
	c.argon("share unmount home --on s1", filepath.Dir(dir))
	c.awaitRemovable(dir)
}

// awaitRemovable waits until a former mount point is no longer immutable, and removes it.
func (c cephShare) awaitRemovable(dir string) {
	c.Eventually("the mount point can be removed", func() bool { return os.Remove(dir) == nil })
}

// checkIndependence checks that an app's mount needs neither the file server nor the daemon.
func (c cephShare) checkIndependence() {
	c.argon("app stop home")
	c.in("web", "touch /same-container")
	must(c.T, c.S(1).Kill(c.T.Context(), devcluster.Daemon))
	c.eventuallyIn("web", "true")
	c.in("web", "test -e /same-container; echo data | dd of=/data/direct conv=fsync")
	c.argon("app start home")
}

func (c cephShare) checkSnapshots() {
	c.argon("share snapshot home monday")
	c.in("web", "echo second >/data/file; cd /data/.snap/_monday_*; grep first file; ! touch file")
	c.argon("share create old --snapshot home/monday --read-only")
	c.argon("app run reader --image web --stop-timeout 1s --share old:/old -- sleep 9999")
	c.in("reader", "grep first /old/file; ! touch /old/new")
	c.argon("app rm reader --force --yes")
	c.argon("share rm old --yes")
	c.argon("share snapshot home monday --remove")
	c.eventuallyIn("web", `test -z "$(ls /data/.snap)"`)
}

func (c cephShare) checkQuota() {
	const write = "dd if=/dev/zero of=/data/more bs=1M count=20 conv=fsync"
	c.in("web", "truncate -s 310M /data/sparse") // A quota counts the apparent size.
	c.Eventually("the status warns", func() bool { return strings.Contains(c.argon("status"), "share home is almost full") })
	c.eventuallyIn("web", write+" 2>&1 | grep -i 'quota exceeded'")
	c.argon("share resize home 640MiB")
	c.eventuallyIn("web", write)
	c.Eventually("the usage shows the new size", func() bool {
		return shareView(c.Cluster, c.S(1), "home").GetStatus().GetUsage().GetTotalBytes() == 640<<20
	})
}

// checkPending uses and removes shares whose subvolumes do not exist yet.
func (c cephShare) checkPending() {
	since := time.Now()
	c.argon("share create new --store big --no-wait")
	c.argon("app run early --image web --stop-timeout 1s --share new:/data -- sleep 9999")
	if failures := c.Events(c.S(1), "instance-failed", since); len(failures) > 0 {
		c.T.Errorf("the instance did not wait for its share: %v", failures)
	}
	c.argon("app rm early --force --yes")
	c.argon("share create brief --store big --no-wait")
	c.argon("share rm brief new --yes")
}

// checkLayout checks that a client cannot make new files unwritable by removing the share's layout.
func (c cephShare) checkLayout() {
	dir := filepath.Join(c.T.TempDir(), "home")
	c.argon("share mount home", dir)
	c.T.Logf("removing the layout: %v", syscall.Removexattr(dir, "ceph.dir.layout"))
	c.argon("share unmount home", dir)
	c.awaitRemovable(dir)
	c.in("web", "echo data | dd of=/data/new conv=fsync")
}

func (c cephShare) checkRemoval() {
	c.refuses("store rm big --yes", "home")
	c.argon("app rm web --force --yes")
	c.argon("share rm home --yes")
	if volumes := c.argon("volume ls"); strings.Contains(volumes, "nfs-") {
		c.T.Errorf("a removed share left its volume:\n%s", volumes)
	}
}

// TestCephShareSuites runs the suites of TestShareSuites in two apps that mount a subvolume directly.
func TestCephShareSuites(t *testing.T) {
	c := startCephShare(t, 1)
	c.argon("share resize home 2GiB")
	const options = " --memory 1GiB --stop-timeout 1s --share home:/data -- sleep 9999"
	c.argon("app run a " + harness.ShareClientImage(t) + ".tar" + options) // the guest's root file system
	c.argon("app run b --image a" + options)
	for i, suite := range shareSuites {
		t.Run(suite.name, func(t *testing.T) {
			open := func(app string) *shareClient {
				k := &shareClient{Console: c.For(t).Shell(c.S(1), app), c: c.For(t), name: app}
				k.must(fmt.Sprintf("mkdir -p /data/%d && cd /data/%[1]d", i))
				return k
			}
			suite.run(open("a"), open("b"))
		})
	}
}

// checkCopy copies files to and from a share that an app is using.
func (c cephShare) checkCopy() {
	c.argon("cp -a web:/bin share/home:/copied")
	c.argon("cp share/home:/copied web:/back")
	c.in("web", "diff -r /bin /data/copied && diff -r /bin /back && rm -r /data/copied")
}

// checkSeed starts two instances whose programs come from the share that they seed.
func (c cephShare) checkSeed() {
	c.argon("share create seeded --store big --size 320MiB")
	c.argon("app run seeder --image web --instances 2 --stop-timeout 1s --share seeded:/bin,seed -- sleep 9999")
	c.in("seeder", "grep ' /bin ' /proc/mounts && ! ls -A /bin | grep argon")
	c.argon("app rm seeder --force --yes")
	c.argon("share rm seeded --yes")
}
