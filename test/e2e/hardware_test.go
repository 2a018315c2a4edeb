package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestHardwareChanges hot-plugs vCPUs, memory, a disk and a NIC into a guest that is writing. The
// devices must survive a drain and a failover, and be removable while in use. Meanwhile another
// machine network-boots from the guest.
func TestHardwareChanges(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "lab", "--subnet", "10.78.0.0/24")
	c.Argon(s, "network", "create", "shop", "--subnet", "10.77.0.0/24")
	floppy := filepath.Join(t.TempDir(), "floppy.img")
	must(t, os.WriteFile(floppy, make([]byte, 1440<<10), 0o600))
	c.Argon(s, "image", "import", "blank", floppy, "--format", "raw")
	c.Argon(s, "machine", "create", machine, "--image", "tiny", "--memory", "128MiB", "--max-memory", "1GiB", "--max-cpus", "3", "--floppy", "blank",
		"--network", "lab,ip=10.78.0.9", "--publish", "8080:80", "--replicas", "3", "--on", "s2", "--iothreads", "on")
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 3)
	seq := 0
	until := func(condition string) {
		t.Helper()
		seq++
		con := c.Console(s, machine)
		con.Send(fmt.Sprintf("until %s; do sleep 1; done; echo so-$((%d))\n", condition, seq))
		con.Expect(fmt.Sprint("so-", seq))
	}
	settled := func() {
		t.Helper()
		c.Eventually("no hardware change is pending", func() bool {
			m, err := c.Machine(s, machine)
			return err == nil && len(m.GetStatus().GetPendingHotplug())+len(m.GetStatus().GetPendingRestart()) == 0
		})
	}
	const memory = "$(awk '/MemTotal/ {print int($2/1024)}' /proc/meminfo)"
	const grown = "[ $(nproc) = 2 -a " + memory + " -gt 220 -a -b /dev/vdb ]"
	const nicWorks = "ifconfig eth1 10.77.0.9 netmask 255.255.255.0 up && ping -c 1 -W 1 -I eth1 10.77.0.1"

	badHardware(t, c)
	until("echo online_movable >/sys/devices/system/memory/auto_online_blocks")
	c.Argon(s, "machine", "set", machine, "--cpus", "2", "--memory", "384MiB")
	c.Argon(s, "machine", "disk", "add", machine, "extra", "--size", "8MiB")
	c.Argon(s, "machine", "network", "add", machine, "shop,ip=10.77.0.9")
	c.Argon(s, "machine", "floppy", "eject", machine)
	until("echo 1 >/sys/devices/system/cpu/cpu1/online; " + grown)
	until(nicWorks)
	settled()
	c.Argon(s, "machine", "disk", "set", machine, "extra", "--size", "16MiB")
	until("[ $(cat /sys/block/vdb/size) = 32768 ]")
	boot := lastBoot(t, w)
	c.Argon(s, "server", "drain", "s2", "--yes")
	until(grown + " && " + nicWorks)
	if awaitCount(c, w, 3); lastBoot(t, w) != boot {
		t.Fatal("the drain restarted the guest")
	}

	until(`mkdir -p /www/b && mount -r /dev/vda1 /www/b && printf '#!ipxe\nchain b/vmlinuz console=ttyS0 by=wire\n' >/www/s`)
	c.Argon(s, "machine", "create", "diskless", "--disk", "1MiB", "--memory", "128MiB", "--network", "lab", "--boot-from", "network", "--boot-url", "http://10.78.0.9/s")
	c.Console(s, "diskless").Expect("by=wire")
	c.Argon(s, "machine", "stop", "diskless", "--force")

	c.Argon(s, "machine", "set", machine, "--memory", "256MiB")
	until("[ " + memory + " -lt 256 ]")
	settled()
	c.Argon(s, "machine", "set", machine, "--memory", "384MiB")
	c.Healthy(s, "extra")
	home := c.ByName(c.Running(s, machine))
	s = c.Other(home.Name)
	killed := time.Now()
	must(t, home.Kill(t.Context()))
	c.Eventually("the guest boots again", func() bool {
		now, _ := w.Last()
		return now.Boot != boot
	})
	// The guest's clock can have two errors, so allow for both. At boot, the guest set its clock
	// from the new server's clock with only one-second precision. After that, an emulated guest's
	// clock may run slightly fast.
	if now, _ := w.Last(); now.Time.Before(killed.Add(-2*time.Second)) || time.Until(now.Time) > time.Minute {
		t.Errorf("server was killed at %v, but the guest's clock reads %v", killed, now.Time)
	}
	until(grown + " && " + nicWorks)
	until("(while dd if=/dev/vdb of=/dev/null bs=64k 2>/dev/null; do :; done &)")
	until("(while [ -d /sys/class/net/eth1 ]; do ping -c 1 -W 1 -s 1300 -I eth1 10.77.0.1; done >/dev/null 2>&1 &)")
	c.Argon(s, "machine", "network", "rm", machine, "shop")
	c.Argon(s, "machine", "disk", "rm", machine, "extra")
	settled()
	until("[ ! -b /dev/vdb -a ! -d /sys/class/net/eth1 ]")
	awaitCount(c, w, 3)
}

// badHardware checks that invalid hardware settings are rejected with advice on how to fix them.
func badHardware(t *testing.T, c *harness.Cluster) {
	t.Helper()
	const create = "machine create bad --image tiny "
	for command, want := range map[string]string{
		create + "--floppy tiny":                       "is not a floppy image",
		create + "--hardware toaster":                  "profile ls",
		create + "--boot-from network --network user":  "requires the first NIC to be in a network",
		create + "--boot-from network --network lab":   "--boot-url",
		create + "--boot-url file:///etc/passwd":       "http or tftp",
		create + "--secure-boot on --firmware bios":    "--firmware uefi",
		create + "--iothreads on --disk-bus sata":      "virtio",
		create + "--secure-boot on --chipset pc":       "q35",
		create + "--hardware legacy --max-memory 1GiB": "requires virtio",
		"machine set " + machine + " --cpus 4":         "--max-cpus",
		"machine start " + machine + " --boot once=cd": "stop it first",
		"machine cd eject " + machine:                  "is empty",
		"cluster set --cpu Pentium":                    "EPYC-Rome",
	} {
		if got := c.ArgonFails(c.S(1), strings.Fields(command)...); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want substring %q", command, got, want)
		}
	}
}
