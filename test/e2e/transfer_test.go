package e2e_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

// The test exports a machine as an OVA and as a qcow2 image. It then imports the machine from those
// two files and from other formats. The disk content must be intact after each import.
func TestMachineTransfer(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Loopback)
	home := startCounter(t, c, "2")
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	other := c.Other(home.Name)
	dir := t.TempDir()
	ova, qcow := filepath.Join(dir, "m.ova"), filepath.Join(dir, "m.qcow2")
	if out := c.ArgonFails(other, "machine", "export", machine, ova); !strings.Contains(out, "`argon machine stop "+machine+"`") {
		t.Errorf("export of a running machine:\n%s", out)
	}
	c.Argon(other, "machine", "stop", machine)
	w.Stop()
	last := w.Highest()
	c.Argon(other, "machine", "set", machine, "--networks", "2")
	c.Argon(other, "machine", "export", machine, ova)
	c.Argon(other, "machine", "export", machine, qcow)
	run(t, "qemu-img", "check", "-q", "-f", "qcow2", qcow)
	vmdk, vhdx := filepath.Join(dir, "m.vmdk"), filepath.Join(dir, "m.vhdx")
	run(t, "qemu-img", "convert", "-f", "qcow2", "-O", "vmdk", qcow, vmdk)
	run(t, "qemu-img", "convert", "-f", "qcow2", "-O", "vhdx", qcow, vhdx)

	nics := func(name string) (macs []string) {
		m, err := c.Machine(other, name)
		must(t, err)
		for _, n := range m.GetSpec().GetNetworks() {
			macs = append(macs, n.GetMac())
		}
		return macs
	}
	had := nics(machine)
	c.Argon(home, "machine", "set", machine, "--networks", "1")
	c.Argon(home, "machine", "import", "from-ova", ova)
	if has := nics("from-ova"); len(has) != 2 || has[0] == had[0] || has[1] != had[1] {
		t.Errorf("exported MACs %v, imported MACs %v; want only the first replaced, because it is in use", had, has)
	}
	show := c.Argon(other, "machine", "show", "from-ova", "-o", "json")
	if !strings.Contains(show, `"134217728"`) {
		t.Errorf("the OVA's memory size was not preserved:\n%s", show)
	}
	c.Argon(other, "machine", "import", "two", vmdk, vhdx, "--memory", "128MiB")
	if show := c.Argon(other, "machine", "show", "two"); !strings.Contains(show, "two, two-2") {
		t.Errorf("unexpected disks:\n%s", show)
	}
	for _, name := range []string{"from-ova", "two"} {
		c.Argon(other, "machine", "start", name)
		con := c.Console(other, name)
		con.Expect("boot, counter was ")
		c.Argon(other, "machine", "stop", name, "--force")
		if found := counterAtBoot(t, con.Output()); found < last {
			t.Errorf("%s booted with counter %d, but %d was acknowledged", name, found, last)
		}
	}

	// A failed import leaves nothing behind.
	before := listAllNames(c, other)
	whole, err := os.ReadFile(vmdk)
	must(t, err)
	cut := filepath.Join(dir, "cut.vmdk")
	must(t, os.WriteFile(cut, whole[:len(whole)-5000], 0o600))
	for _, args := range [][]string{{cut}, {vmdk, cut}, {vmdk, filepath.Join(dir, "none")}} {
		out := c.ArgonFails(other, append([]string{"machine", "import", "bad"}, args...)...)
		if strings.Count(strings.TrimSpace(out), "\n") > 0 {
			t.Errorf("%v:\n%s", args, out)
		}
	}
	if after := listAllNames(c, other); after != before {
		t.Errorf("before:\n%s\nafter:\n%s", before, after)
	}
}

// counterAtBoot returns the counter value that the guest printed at its last boot.
func counterAtBoot(t *testing.T, printed []byte) uint64 {
	t.Helper()
	found := regexp.MustCompile(`boot, counter was (\d+)\s`).FindAllSubmatch(printed, -1)
	if len(found) == 0 {
		t.Fatalf("no boot message in console output:\n%s", printed)
	}
	n, err := strconv.ParseUint(string(found[len(found)-1][1]), 10, 64)
	must(t, err)
	return n
}
