package containerdriver

import (
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// A container's interface gets its address and default route. No thread of this process may stay in
// the container's network namespace, because such a thread would leak the namespace.
func TestAttachNIC(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("creating network namespaces requires root")
	}
	own, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	for range 50 {
		inside := exec.Command("sleep", "60")
		inside.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
		if err := inside.Start(); err != nil {
			t.Skip("cannot create a network namespace: ", err)
		}
		attributes := netlink.NewLinkAttrs()
		attributes.Name = "argontestplug0"
		err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: attributes, PeerName: "argontestplug1"})
		if err == nil {
			err = attachNIC(inside.Process.Pid, hypervisor.Network{
				End: "argontestplug1", Addresses: []netip.Prefix{netip.MustParsePrefix("10.9.8.7/24")}, Gateways: []netip.Addr{netip.MustParseAddr("10.9.8.1")},
			})
		}
		routes, rerr := os.ReadFile(filepath.Join("/proc", strconv.Itoa(inside.Process.Pid), "net/route"))
		_ = inside.Process.Kill()
		_ = inside.Wait()
		if old, err := netlink.LinkByName("argontestplug0"); err == nil {
			_ = netlink.LinkDel(old)
		}
		if err != nil || rerr != nil || !strings.Contains(string(routes), "eth0\t00000000\t0108090A") {
			t.Fatalf("err = %v, read error = %v, routes:\n%s", err, rerr, routes)
		}
	}
	threads, err := filepath.Glob("/proc/self/task/*/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	for _, thread := range threads {
		if in, err := os.Readlink(thread); err == nil && in != own {
			t.Errorf("a thread is still in namespace %s", in)
		}
	}
}

// A container's NIC must be deleted when the container exits, even if its namespace lives on.
func TestReleaseDeletesNICs(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("creating network namespaces requires root")
	}
	inside := exec.Command("sleep", "60")
	inside.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := inside.Start(); err != nil {
		t.Skip("cannot create a network namespace: ", err)
	}
	defer func() { _, _ = inside.Process.Kill(), inside.Wait() }()
	attributes := netlink.NewLinkAttrs()
	attributes.Name = "argontestgone0"
	if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: attributes, PeerName: "argontestgone1", PeerNamespace: netlink.NsPid(inside.Process.Pid)}); err != nil {
		t.Fatal(err)
	}
	held, err := openNamespaces(inside.Process.Pid, false)
	if err != nil {
		t.Fatal(err)
	}
	held.release()
	if _, err := netlink.LinkByName(attributes.Name); err == nil {
		t.Error("the NIC still exists")
	}
}
