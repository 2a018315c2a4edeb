package e2e_test

import (
	"cmp"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// kvmCluster has a server that only votes (s1), and two emulated Debian 13 servers whose guests run under KVM.
type kvmCluster struct {
	*harness.Cluster
	hosts []*harness.EmulatedHost
}

func newKVMCluster(t *testing.T) *kvmCluster {
	harness.NeedRoot(t)
	settings := &argonv1.Settings{Lease: durationpb.New(time.Minute)}
	k := &kvmCluster{Cluster: harness.Up(t, devcluster.Options{Servers: 1, Netns: true, Settings: settings})}
	k.WatchInterval = time.Second
	deb := harness.Package(t)
	for n, name := range []string{"kvm1", "kvm2"} {
		k.hosts = append(k.hosts, k.AddServer(harness.KVM, n, name, deb))
	}
	for _, h := range k.hosts {
		h.Join(k.Cluster)
	}
	k.argon("server", "set", "s1", "--roles", "vote")
	for _, h := range k.hosts {
		k.awaitKVM(h)
		if got := h.Run("cat /sys/module/apparmor/parameters/enabled; stat -fc %T /sys/fs/cgroup"); got != "Y\ncgroup2fs" {
			t.Fatalf("%s lacks AppArmor or cgroup v2: %q", h.Name, got)
		}
	}
	return k
}

func (k *kvmCluster) argon(args ...string) string {
	k.T.Helper()
	began := time.Now()
	defer func() { k.T.Logf("%s: %v", strings.Join(args, " "), time.Since(began).Round(time.Second)) }()
	return k.Argon(k.S(1), args...)
}

// awaitKVM waits until a server is alive and has found its KVM to work.
func (k *kvmCluster) awaitKVM(h *harness.EmulatedHost) {
	k.T.Helper()
	k.Eventually(h.Name+" is alive and has KVM", func() bool {
		res, _ := k.API(k.S(1)).Servers.GetServer(k.T.Context(), &argonv1.GetServerRequest{Name: h.Name})
		v := res.GetServer()
		return v.GetAlive() && v.GetServer().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM
	})
}

// home returns the server on which the machine runs under KVM, and the other server.
func (k *kvmCluster) home() (home, other *harness.EmulatedHost) {
	k.T.Helper()
	on := k.Running(k.S(1), "web", "s1")
	if v, err := k.Machine(k.S(1), "web"); v.GetMachine().GetStatus().GetAcceleration() != argonv1.Acceleration_ACCELERATION_KVM {
		k.T.Fatalf("the machine does not use KVM: %v, %v", v.GetMachine().GetStatus(), err)
	}
	if on == k.hosts[0].Name {
		return k.hosts[0], k.hosts[1]
	}
	return k.hosts[1], k.hosts[0]
}

func (k *kvmCluster) createGuest() *harness.Watcher {
	k.argon("image", "import", "guest", harness.TinyImage(k.T))
	k.argon("machine", "create", "web", "--image", "guest", "--memory", "160MiB", "--publish", "8080:80")
	w := k.Watch(8080, k.S(1))
	awaitBoot(k.Cluster, w, 1)
	return w
}

// awaitCounting is like awaitBoot for a guest that may have restarted. It returns the number of boots.
func awaitCounting(c *harness.Cluster, w *harness.Watcher) int {
	c.T.Helper()
	from := w.Highest()
	c.Eventually("the guest counts again", func() bool { return w.Highest() > from+5 })
	boots, err := w.Boots()
	must(c.T, cmp.Or(err, w.Err()))
	return len(boots)
}

// TestKVMMigration moves the memory of a running guest, which under KVM takes several passes.
func TestKVMMigration(t *testing.T) {
	k := newKVMCluster(t)
	w := k.createGuest()
	k.Console(k.S(1), "web").Send("while :; do dd if=/dev/urandom of=/run/dirty bs=1M count=4 2>/dev/null; done &\n")
	for range 2 {
		_, to := k.home()
		m := k.MigrateTo(k.S(1), "web", to.Name)
		t.Logf("the migration took %v, with a downtime of %v", m.Took, m.Downtime)
		awaitBoot(k.Cluster, w, 1)
	}

	home, other := k.home()
	home.Run("systemctl reload argon")
	awaitBoot(k.Cluster, w, 1)
	before, _ := w.Last()
	k.argon("machine", "checkpoint", "web", "--name", "then")
	t.Log(k.argon("checkpoint", "show", "then"))
	awaitBoot(k.Cluster, w, 1)
	w.Stop()
	k.argon("machine", "stop", "web", "--force")
	k.argon("machine", "resume", "web", "--from", "then", "--on", other.Name)
	w = k.Watch(8080, k.S(1))
	awaitBoot(k.Cluster, w, 1)
	if after := w.Reports()[0]; after.Boot != before.Boot || after.Count < before.Count {
		t.Fatalf("restored %+v, want the continuation of %+v", after, before)
	}
}

// TestKVMRestarts stops a guest's server in every way. No write may be lost, and the guest must keep using KVM.
func TestKVMRestarts(t *testing.T) {
	k := newKVMCluster(t)
	w := k.createGuest()
	reboot := func(h *harness.EmulatedHost) {
		h.Type("reboot")
		k.Eventually(h.Name+" has shut down", h.Down)
	}
	for _, stop := range []func(*harness.EmulatedHost){
		func(h *harness.EmulatedHost) { h.Run("systemctl restart argon") },
		reboot, reboot, (*harness.EmulatedHost).PowerOff,
	} {
		k.Healthy(k.S(1), "web")
		home, _ := k.home()
		began := time.Now()
		stop(home)
		k.Running(k.S(1), "web", home.Name)
		boot := awaitCounting(k.Cluster, w)
		t.Logf("%s stopped; the guest counts after %v, in boot %d", home.Name, time.Since(began), boot)
		if home.Down() {
			home.PowerOn()
			home.Run("true")
		}
		k.awaitKVM(home)
	}

	home, _ := k.home()
	const daemonPID = "pgrep -f role=[d]aemon"
	daemon := home.Run(daemonPID)
	home.Run("mount -t tmpfs -o size=200% hog /mnt; while pgrep qemu-system >/dev/null; do head -c 16M /dev/zero >>/mnt/f; done; umount /mnt")
	if got := home.Run(daemonPID); got != daemon || !strings.Contains(home.Run("dmesg | grep 'Out of memory'"), "qemu") {
		t.Errorf("out of memory: the daemon's PID changed from %s to %s, or the kernel has not killed QEMU", daemon, got)
	}
	awaitCounting(k.Cluster, w)

	k.hosts[0].Run("date -s '+10 minutes'")
	skewed := regexp.MustCompile(`clock of server kvm1 differs .* by (9m5|10m)`)
	k.Eventually("the status warns of clock skew", func() bool { return skewed.MatchString(k.Argon(k.S(1), "status")) })
}

func TestKVMBurnIn(t *testing.T) {
	k := newKVMCluster(t)
	k.hosts[0].Run("argon cluster burn-in --timeout 10m -o json >/data/report || true")
	outcomes := burnInOutcomes(t, k.hosts[0].Run("cat /data/report"))
	for _, h := range k.hosts {
		for _, check := range append([]string{"share mount", "share files"}, serverChecks...) {
			if got := outcomes[h.Name+" "+check]; got != "passed" {
				t.Errorf("%s %s: %q", h.Name, check, got)
			}
		}
	}
}
