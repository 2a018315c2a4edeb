package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/test/harness"
)

// TestXenMachines checks that the features of ordinary machines work on Xen.
func TestXenMachines(t *testing.T) {
	x, image := newXenCluster(t, "xen1"), harness.XenImage(t)
	x.repairDriver(x.hosts[0])
	x.refuseBadGuests(image)

	// The imported boot disk has no partition table. The guest counts on the second disk.
	dir := t.TempDir()
	config, data := filepath.Join(dir, "web.cfg"), filepath.Join(dir, "data.img")
	text := fmt.Sprintf("memory = 160\nvif = ['mac=00:16:3e:00:00:07']\ndisk = ['%s.ext4,raw,xvda', '%s,raw,xvdb']\n", image, data)
	if err := errors.Join(os.WriteFile(config, []byte(text), 0o600), os.WriteFile(data, make([]byte, 1<<20), 0o600)); err != nil {
		t.Fatal(err)
	}
	x.argon("machine", "import", "web", config, image+".ext4", data, "--publish", "8080:80", "--cpu-weight", "200")
	x.argon("machine", "cloud-init", "web", "--user", "debian")
	x.argon("machine", "start", "web")
	w := x.Watch(8080, x.S(1))
	awaitBoot(x.Cluster, w, 1)
	guest := x.Console(x.S(1), "web")
	sees := func(command string) {
		t.Helper()
		x.Eventually("the guest can run "+command, func() bool { return guest.Succeeds(command) })
	}
	sees("grep PV /sys/hypervisor/guest_type && grep -qi cidata /dev/xvdq")

	x.argon("machine", "set", "web", "--cpu-cap", "90%")
	x.Eventually("Xen has the CPU limits", func() bool {
		return regexp.MustCompile(`web\S* +\d+ +512 +90`).MatchString(x.hosts[0].Run("xl sched-credit2"))
	})
	x.refuses("do not support disk limits", "machine", "set", "web", "--disk-iops", "100")
	x.hotplug(sees)
	x.filterTraffic(sees)

	guest.Send("reboot -f\n")
	awaitBoot(x.Cluster, w, 2)
	x.argon("machine", "suspend", "web")
	x.argon("machine", "resume", "web")
	awaitBoot(x.Cluster, w, 2)

	// After the supervisor is killed, its domain must be destroyed before the watchdog fires.
	host := x.hosts[0]
	host.Run("kill -9 $(cat /run/argon-xen/owner); sleep 1; argon xen-cleanup; ! xl list | grep web && (argon server >/dev/null 2>&1 &)")
	awaitBoot(x.Cluster, w, 3)

	x.argon("machine", "rm", "web", "--force", "--yes")
	x.Eventually("nothing is left in dom0", func() bool {
		return host.Run("xl list | tail -n +3; cat /sys/block/nbd*/backend /sys/block/loop*/loop/backing_file 2>/dev/null; ip -o link show type veth") == ""
	})
}

// TestXenGuests boots a complete Debian system with cloud-init in mode pv, and a disk with a BIOS boot
// loader in mode hvm.
func TestXenGuests(t *testing.T) {
	image := harness.XenDebianImage(t)
	x := newXenCluster(t, "xen1")
	x.argon("machine", "create", "web", "--image", "guest", "--memory", "192MiB", "--publish", "8080:80", "--stopped")
	manifest := filepath.Join(t.TempDir(), "web.yaml")
	must(t, os.WriteFile(manifest, []byte("{kind: machine, name: web, stopped: false, spec: {model: {hypervisor: xen, xenMode: hvm}}}"), 0o600))
	x.argon("apply", "-f", manifest)
	w := x.Watch(8080, x.S(1))
	// Under nested emulation, reading the kernel through the BIOS takes almost the usual timeout.
	for deadline := time.Now().Add(2 * harness.Timeout); w.Highest() == 0 && time.Now().Before(deadline); {
		time.Sleep(x.WatchInterval)
	}
	awaitBoot(x.Cluster, w, 1)
	w.Stop()
	if !x.Console(x.S(1), "web").Succeeds("grep HVM /sys/hypervisor/guest_type") {
		t.Error("the guest is not an HVM domain")
	}
	x.argon("machine", "rm", "web", "--force", "--yes")

	// The image and the disk stay on s1, because copying them into the emulator takes minutes.
	x.argon("server", "set", "xen1", "--roles", "compute")
	x.argon("image", "import", "debian", image)
	alice := newSSHLogin(x.Cluster, "alice")
	x.argon("machine", "create", "db", "--image", "debian", "--hypervisor", "xen", "--xen-mode", "pv", "--memory", "384MiB",
		"--replicas", "1", "--publish", "2222:22", "--user", alice.user, "--ssh-key", alice.public())
	alice.setAddress(x.S(1), "2222")
	alice.eventually(t, "echo $USER $(hostname) $(cat /sys/hypervisor/guest_type)", "alice db PV")
}

func (x *xenCluster) refuseBadGuests(image string) {
	x.argon("image", "import", "not-a-kernel", image+".initrd", "--format", "kernel")
	x.argon("image", "import", "no-grub-cfg", harness.TinyImage(x.T))
	create := []string{"machine", "create", "bad", "--image", "no-grub-cfg", "--hypervisor", "xen", "--xen-mode", "pv", "--memory", "128MiB"}
	const refusal = "has no /boot/grub/grub.cfg"
	x.refuses(refusal, create...)
	if got := x.ArgonFails(x.S(2), create...); !strings.Contains(got, refusal) {
		x.T.Errorf("on the witness, which stores no image: got %q, want %q", got, refusal)
	}
	for want, flags := range map[string][]string{
		"Invalid kernel":                  {"--stopped", "--kernel", "not-a-kernel"},
		"PV GRUB could not boot the disk": {"--stopped"},
	} {
		x.argon(append(create, flags...)...)
		x.argon("machine", "start", "bad", "--no-wait")
		x.Eventually("an event says "+want, func() bool { return strings.Contains(x.argon("events"), want) })
		x.argon("machine", "rm", "bad", "--force", "--yes")
	}
}

func (x *xenCluster) hotplug(sees func(command string)) {
	x.argon("volume", "create", "extra", "--size", "16MiB")
	x.argon("machine", "disk", "add", "web", "extra")
	sees("[ -b /dev/xvdc ] && echo hello >/dev/xvdc && sync")
	x.argon("snapshot", "create", "extra", "hello")
	x.argon("volume", "resize", "extra", "32MiB")
	sees("head -c 5 /dev/xvdc | grep hello && grep 65536 /sys/block/xvdc/size")
	x.argon("machine", "disk", "rm", "web", "extra")
	sees("[ ! -e /dev/xvdc ]")

	x.argon("network", "create", "second", "--subnet", "10.77.0.0/24")
	x.argon("machine", "network", "add", "web", "second")
	sees("ifconfig eth1 up && udhcpc -nq -i eth1 -s /bin/true 2>&1 | grep 'lease of 10.77'")
	x.argon("machine", "network", "rm", "web", "second")
	sees("[ ! -e /sys/class/net/eth1 ]")
}

// filterTraffic checks the firewall between the domain and an app on the other server.
func (x *xenCluster) filterTraffic(sees func(command string)) {
	const fetch = "timeout 10 wget -qO /dev/null http://peer/"
	x.argon("app", "run", "peer", harness.Program(x.T), "--memory", "64MiB")
	sees(fetch)
	x.argon("firewall", "create", "block", "--network", "default", "--from", "web", "--port", "80", "--deny")
	sees("! " + fetch)
	x.argon("firewall", "rm", "block")
	sees(fetch)
}
