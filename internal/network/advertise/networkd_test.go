package advertise

import (
	"bytes"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/gateway"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

const networkd = "/lib/systemd/systemd-networkd"

// runNetworkd starts systemd-networkd without the rest of systemd. As in most images, the
// configuration does not mention IPv6.
const runNetworkd = `set -e
mount -t tmpfs run /run
mount -t sysfs -o ro sys /sys # or it waits for udev
mkdir -p /run/systemd/network
printf '%032x\n' 7 >/run/machine-id
mount --bind /run/machine-id /etc/machine-id
printf '[Match]\nName=eth0\n[Network]\nDHCP=ipv4\n' >/run/systemd/network/eth0.network
exec ` + networkd

// TestNetworkd checks that the advertisement makes systemd-networkd, which most Linux machines use,
// request an address by DHCPv6.
func TestNetworkd(t *testing.T) {
	for _, needed := range []string{networkd, "/etc/machine-id"} {
		if _, err := os.Stat(needed); err != nil {
			t.Skipf("systemd-networkd is not available: %v", err)
		}
	}
	const mac = "52:54:00:00:00:02"
	server, machine, network := networktest.NewHost(t), networktest.NewHost(t), shop
	network.Members = []layout.Member{{Machine: "web", MAC: mac, Tap: "x", Addresses: []netip.Addr{netip.MustParseAddr("fd07::2")}}}
	networktest.Connect(server, networktest.End{Name: network.Bridge(), Address: "fe80::1/64"}, machine, networktest.End{Name: "eth0", MAC: mac})
	server.Do(func() error {
		for _, begin := range []gateway.StartFunc{Start, dhcp.Start6} {
			s, err := begin(func() layout.Network { return network })
			if err != nil {
				return err
			}
			t.Cleanup(func() { _ = s.Close() })
		}
		return nil
	})
	cmd := exec.Command("unshare", "--mount", "sh", "-c", runNetworkd)
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	machine.Do(cmd.Start)
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("%s", said.Bytes())
		}
	}()
	machine.Do(func() error {
		eth0, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(50 * time.Millisecond) {
			list, err := netlink.AddrList(eth0, netlink.FAMILY_V6)
			if err != nil || slices.ContainsFunc(list, func(a netlink.Addr) bool { return a.IP.Equal(net.ParseIP("fd07::2")) }) {
				return err
			}
			if time.Now().After(deadline) {
				t.Fatalf("no DHCPv6 address among %v", list)
			}
		}
	})
}
