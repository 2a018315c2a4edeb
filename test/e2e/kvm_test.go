package e2e_test

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/test/harness"
)

// daemonPID is a shell command that prints the PID of a server's daemon.
const daemonPID = "pgrep -f role=[d]aemon"

// kvmCluster has a server that only votes (s1), and two emulated Debian 13 servers whose guests run under KVM.
type kvmCluster struct{ nestedCluster }

func newKVMCluster(t *testing.T) *kvmCluster {
	harness.NeedRoot(t)
	settings := &argonv1.Settings{Lease: durationpb.New(time.Minute)}
	k := &kvmCluster{}
	k.Cluster = harness.Up(t, devcluster.Options{Servers: 1, Netns: true, Settings: settings})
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

// awaitKVM waits until a server is alive and has found its KVM to work.
func (k *kvmCluster) awaitKVM(h *harness.EmulatedHost) {
	k.T.Helper()
	awaitLiveServer(k.Cluster, h.Name, "has KVM", func(s *argonv1.Server) bool {
		return s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM
	})
}

// home also checks that the machine runs under KVM.
func (k *kvmCluster) home() (home, other *harness.EmulatedHost) {
	k.T.Helper()
	home, other = k.nestedCluster.home()
	v, err := k.Machine(k.S(1), "web")
	if status := v.GetStatus(); status.GetAcceleration() != argonv1.Acceleration_ACCELERATION_KVM {
		k.T.Fatalf("the machine does not use KVM: %v, %v", status, err)
	}
	return home, other
}

func (k *kvmCluster) createGuest(flags ...string) *harness.Watcher {
	k.argon("image", "import", "guest", harness.TinyImage(k.T))
	k.argon(append(strings.Fields("machine create web --image guest --memory 160MiB --publish 8080:80"), flags...)...)
	w := k.Watch(8080, k.S(1))
	awaitBoot(k.Cluster, w, 1)
	return w
}

// TestKVMMigration moves the memory of a running guest, which under KVM takes several passes.
func TestKVMMigration(t *testing.T) {
	k := newKVMCluster(t)
	w := k.createGuest()
	k.Console(k.S(1), "web").Send("while :; do dd if=/dev/urandom of=/run/dirty bs=1M count=4 2>/dev/null; done &\n")
	for range 2 {
		_, to := k.home()
		m := k.MigrateTo(k.S(1), "web", to.Name)
		t.Logf("the migration took %v and %d passes, with a downtime of %v", m.Took, m.Passes, m.Downtime)
		if m.Passes < 3 {
			t.Errorf("got %d passes, want several", m.Passes)
		}
		awaitBoot(k.Cluster, w, 1)
	}

	k.restoreCheckpoint(w, "sysctl vm.unprivileged_userfaultfd=1 && systemctl reload argon")
	k.home()
	checkpoint := getCheckpoint(k.Cluster, k.S(1), "then").GetCheckpoint()
	t.Logf("the checkpoint paused the guest for %v", checkpoint.GetPause().AsDuration())
	if reason := checkpoint.GetPauseReason(); reason != "" {
		t.Errorf("the checkpoint was not live: %s", reason)
	}
}

// TestKVMRestarts restarts the service, and then each server. The guest must migrate away each time.
func TestKVMRestarts(t *testing.T) {
	k := newKVMCluster(t)
	w := k.createGuest()
	restart := func(h *harness.EmulatedHost) { h.Run("systemctl restart argon") }
	reboot := func(h *harness.EmulatedHost) {
		h.Type("reboot")
		k.Eventually(h.Name+" has shut down", h.Down)
		h.PowerOn()
		h.Run("true") // This awaits the boot. The old lease makes the server look alive meanwhile.
	}
	for _, step := range []func(*harness.EmulatedHost){restart, reboot, reboot} {
		home, _ := k.home()
		step(home)
		k.Running(k.S(1), "web", home.Name)
		awaitBoot(k.Cluster, w, 1)
		k.awaitKVM(home)
		k.Healthy(k.S(1), "web")
		t.Logf("%s is back", home.Name)
	}
	_, rebootedLast := k.home()
	k.MigrateTo(k.S(1), "web", rebootedLast.Name)
	k.home()
}

// TestKVMPackage upgrades, removes and reinstalls the Debian package on the server of a guest. dpkg treats the
// installation of the same version as an upgrade.
func TestKVMPackage(t *testing.T) {
	const install, guestPID = "dpkg --force-unsafe-io --install /data/argon.deb", "pgrep qemu-system"
	k := newKVMCluster(t)
	w := k.createGuest()
	home, _ := k.home()
	daemon, guest := home.Run(daemonPID), home.Run(guestPID)
	home.Run(install)
	home.Run("until " + daemonPID + " | grep -vx " + daemon + "; do sleep 1; done")
	awaitBoot(k.Cluster, w, 1)
	if got := home.Run(guestPID + " --oldest"); got != guest {
		t.Errorf("the upgrade changed QEMU's PID from %s to %s", guest, got)
	}

	k.Healthy(k.S(1), "web")
	const listReplicas = "ls /var/lib/argon/volumes"
	replicas := home.Run(listReplicas)
	home.Run("dpkg --purge argon && ! pgrep argon && ! test -e /usr/bin/argon")
	k.Running(k.S(1), "web", home.Name)
	awaitBoot(k.Cluster, w, 1)
	if got := home.Run(listReplicas); got != replicas || got == "" {
		t.Errorf("the removal changed the replicas from %q to %q", replicas, got)
	}

	home.Run(install)
	k.awaitKVM(home)
	k.Healthy(k.S(1), "web")
	k.MigrateTo(k.S(1), "web", home.Name)
	awaitBoot(k.Cluster, w, 1)
}

// TestKVMFaults makes a guest's server fail. No write may be lost, and the guest must keep using KVM.
func TestKVMFaults(t *testing.T) {
	k := newKVMCluster(t)
	w := k.createGuest()
	home, _ := k.home()
	k.exhaustMemory(home)
	awaitBoot(k.Cluster, w, 2)
	checkLeasesKept(k.Cluster, time.Time{})

	k.Healthy(k.S(1), "web")
	home, other := k.home()
	began := time.Now()
	home.PowerOff()
	k.Running(k.S(1), "web", home.Name)
	t.Logf("the machine runs again after %v", time.Since(began))
	awaitBoot(k.Cluster, w, 3)
	k.home()

	other.Run("date -s '+10 minutes'")
	skewed := regexp.MustCompile(`clocks of servers .* differ by (9m5|10m)`)
	k.Eventually("the status warns of clock skew", func() bool { return skewed.MatchString(k.Argon(k.S(1), "status")) })
}

// TestKVMFaultTolerance cuts the power of a protected guest's server. KVM writes to the memory through page tables of its own,
// and keeps state in the kernel.
func TestKVMFaultTolerance(t *testing.T) {
	k := newKVMCluster(t)
	for _, h := range k.hosts {
		h.Run("ip link add br0 address $(cat /sys/class/net/eth0/address) up type bridge && ip address flush eth0 && " +
			"ip link set eth0 master br0 && ip address add " + h.Address + "/24 dev br0")
	}
	w := k.createGuest()
	k.addFloatingIP()
	tally := k.StartTally(net.JoinHostPort(nestedFloatingIP, counter.TallyPort))
	k.argon("machine", "set", "web", "--on-failure", "continue")
	k.Protected(k.S(1), "web")
	tally.WaitForProgress()
	home, _ := k.home()
	home.PowerOff()
	k.Running(k.S(1), "web", home.Name)
	tally.WaitForProgress()
	awaitBoot(k.Cluster, w, 1)
	k.home()
}

// exhaustMemory fills a server's memory until the kernel kills QEMU. The daemon must outrank its guests.
func (k *kvmCluster) exhaustMemory(h *harness.EmulatedHost) {
	daemon := h.Run(daemonPID)
	group := "/sys/fs/cgroup" + h.Run("cut -d: -f3 /proc/"+daemon+"/cgroup")
	if got := h.Run("cat " + group + "/cpu.weight"); got != "1000" {
		k.T.Errorf("the daemon's CPU weight is %s, want 1000", got)
	}
	h.Run("mount -t tmpfs -o size=200% hog /mnt && fallocate -l 1700M /mnt/first")
	h.Run("until grep -q '^oom_kill [^0]' /proc/vmstat; do head -c 48M /dev/zero >>/mnt/rest; done; umount /mnt")
	k.T.Logf("the daemon's waits for memory:\n%s",
		h.Run("cd "+group+"; cat memory.pressure; grep -E '^(pgmajfault|workingset_refault_file) ' memory.stat"))
	if got := h.Run("dmesg | grep 'Out of memory'"); !strings.Contains(got, "qemu") {
		k.T.Errorf("the kernel has not killed QEMU: %s", got)
	}
	if got := h.Run(daemonPID); got != daemon {
		k.T.Errorf("the daemon's PID changed from %s to %s", daemon, got)
	}
}

// TestKVMHardware boots and migrates guests with the settings that have an effect only under KVM.
func TestKVMHardware(t *testing.T) {
	k := newKVMCluster(t)
	k.crashKVM()
	k.argon("image", "import", "guest", harness.TinyImage(t))
	has := func(feature string) string { return "grep -qw " + feature + " /proc/cpuinfo" }
	for _, tt := range []struct {
		flags  string
		checks []string
	}{
		{"--cpus 2", []string{
			has("smep"), has("smap"), has("rdrand"), "! " + has("svm"), "test -d /sys/class/net/eth0/queues/rx-1",
		}},
		{"--cpu-type host-nested --hyper-v on", []string{has("svm")}},
		// UEFI firmware would crash the host's emulator; see docs/how-to/install.md.
		{"--chipset q35 --tpm on", []string{"test -e /sys/firmware/acpi/tables/TPM2"}},
	} {
		k.argon(strings.Fields("machine create web --image guest --memory 160MiB --publish 8080:80 " + tt.flags)...)
		w := k.Watch(8080, k.S(1))
		awaitBoot(k.Cluster, w, 1)
		_, to := k.home()
		k.MigrateTo(k.S(1), "web", to.Name)
		awaitBoot(k.Cluster, w, 1)
		w.Stop()
		to.Run("grep -q vhost /proc/$(pgrep qemu-system)/task/*/comm")
		console := k.Console(k.S(1), "web")
		for _, check := range tt.checks {
			if !console.Succeeds(check) {
				t.Errorf("%s: %q failed in the guest", tt.flags, check)
			}
		}
		k.argon("machine", "rm", "web", "--force", "--yes")
	}
}

// crashKVM checks that a machine restarts after KVM has stopped it with an internal error.
func (k *kvmCluster) crashKVM() {
	// The boot sector loads a floating-point number from video memory, which KVM cannot emulate.
	disk, path := make([]byte, 1<<20), filepath.Join(k.T.TempDir(), "disk.img")
	copy(disk, "\xb8\x00\xb8\x8e\xd8\xd9\x06\x00\x00\xf4")
	copy(disk[510:], "\x55\xaa")
	must(k.T, os.WriteFile(path, disk, 0o600))
	k.argon("machine", "create", "broken", "--image", path, "--memory", "64MiB", "--no-wait")
	k.Eventually("the machine has crashed twice", func() bool {
		crashes := slices.DeleteFunc(k.Events(k.S(1), "machine-crashed", time.Time{}), func(e *argonv1.Event) bool {
			return !strings.Contains(e.GetMessage(), "internal")
		})
		return len(crashes) >= 2
	})
	k.argon("machine", "rm", "broken", "--force", "--yes")
}

func TestKVMBurnIn(t *testing.T) {
	k := newKVMCluster(t)
	k.hosts[0].Timeout = time.Hour
	const burnIn = "argon cluster burn-in --timeout 15m -o json >/data/report 2>/data/log || ! cat /data/log /data/report"
	k.hosts[0].Run(burnIn)
	outcomes := burnInOutcomes(t, k.hosts[0].Run("cat /data/report"))
	for _, h := range k.hosts {
		for _, check := range append([]string{"share mount", "share files"}, serverChecks...) {
			if got := outcomes[h.Name+" "+check]; got != "passed" {
				t.Errorf("%s %s: %q", h.Name, check, got)
			}
		}
	}
}
