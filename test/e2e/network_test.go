package e2e_test

import (
	"net"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestNetwork puts two machines on different servers in one network. Each gets its address and
// resolves the other by name. Connections survive a migration, and the name and address keep
// working after a failover.
func TestNetwork(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "shop", "--subnet", "10.77.0.0/24")
	for name, on := range map[string]string{"web": c.S(2).Name, "db": s.Name} {
		c.Argon(s, "machine", "create", name, "--image", "tiny", "--memory", "128MiB", "--network", "shop", "--on", on)
	}
	c.Argon(s, "machine", "set", "web", "--publish", "8080:80")
	w := c.Watch(port, c.Servers()...)
	home := c.ByName(c.Running(s, "web"))
	if on := c.Running(s, "db"); on == home.Name {
		t.Fatalf("both machines are on %s", on)
	}
	con := c.Console(s, "db")
	con.Expect("built-in shell") // wait for the shell, because input sent earlier would be lost
	con.Expect("db has address 10.77.0.")
	con.Send(`at() { nslookup $1 | sed -n '/^Name/,$s/^Address: //p'; }` + "\n") // the guest's other tools cannot resolve names
	con.Send(`ask() { printf 'GET / HTTP/1.0\r\n\r\n' | nc $(at $1) 80; }` + "\n")
	con.Send("until ask web | grep boot; do sleep 1; done; echo found $((6 * 7))\n")
	con.Expect("found 42")
	// Outbound traffic is masqueraded behind the server's address.
	con.Send("ping -c 1 10.90.0.254 && echo outside $((6 * 8))\n")
	con.Expect("outside 48")

	awaitCount(c, w, 5)

	// A connection survives a live migration.
	there := c.Console(s, "web")
	there.Expect("web has address 10.77.0.")
	there.Send("sleep 10000 | nc -l -p 7 >/got & echo listens $((6 * 3))\n")
	there.Expect("listens 18")
	con.Send("while sleep 0.1; do echo still there; done | nc $(at web) 7 & echo talks $((6 * 4))\n")
	con.Expect("talks 24")
	next := c.Other(s.Name, home.Name)
	c.Migrate(s, "web", next)
	home = next
	there = c.Console(s, "web")
	there.Send("a=$(wc -l </got); until [ $(wc -l </got) -gt $((a + 9)) ]; do sleep 1; done; echo flows on $((6 * 5))\n")
	there.Expect("flows on 30")

	hostInLAN(t, c, s, next)
	managedLAN(t, c, s, next)

	must(t, home.Kill(t.Context()))
	c.Running(s, "web", home.Name)
	con.Send("until ask web.shop.argon | grep boot; do sleep 1; done; echo again $((6 * 9))\n")
	con.Expect("again 54")
}

// hostInLAN puts a machine in a bridged network. An external host keeps a connection to the machine
// across a migration.
func hostInLAN(t *testing.T, c *harness.Cluster, s, next *devcluster.Server) {
	t.Helper()
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "machine", "create", "desk", "--image", "tiny", "--memory", "128MiB", "--network", "office", "--on", s.Name)
	con := c.Console(s, "desk")
	con.Expect("built-in shell")
	con.Send("ifconfig eth0 10.91.0.5 netmask 255.255.255.0\n") // the network has no DHCP server
	con.Send("sleep 10000 | nc -l -p 7 >/got & echo listens $((6 * 3))\n")
	con.Expect("listens 18")
	var conn net.Conn
	c.Eventually("the machine responds on the LAN", func() (ok bool) {
		var err error
		conn, err = c.DialContext(t.Context(), "tcp", "10.91.0.5:7")
		return err == nil
	})
	defer conn.Close()
	c.Migrate(s, "desk", next)
	_, err := conn.Write([]byte("still there\n"))
	must(t, err)
	con = c.Console(s, "desk")
	con.Send("until grep still /got; do sleep 1; done; echo arrived $((6 * 7))\n")
	con.Expect("arrived 42")

	// Hot-plug and unplug a second NIC.
	c.Argon(s, "machine", "network", "add", "desk", "shop,ip=10.77.0.9")
	con.Send("until [ -d /sys/class/net/eth1 ]; do sleep 1; done; ifconfig eth1 up; udhcpc -i eth1 -s /lease -q; ifconfig eth1\n")
	con.Expect("addr:10.77.0.9")
	c.Argon(s, "machine", "network", "rm", "desk", "shop")
	con.Send("while [ -d /sys/class/net/eth1 ]; do sleep 1; done; echo gone $((6 * 6))\n")
	con.Expect("gone 36")
	keptNIC(c, next, s)

	// A stopped machine's first NIC can be moved to another network. Here it is moved to the
	// default network.
	c.Argon(s, "machine", "stop", "desk", "--force")
	c.Argon(s, "machine", "set", "desk", "--network", "default")
	c.Argon(s, "machine", "start", "desk")
	c.Console(s, "desk").Expect("desk has address 10.128.")
}

// keptNIC removes a NIC from a guest that ignores the request, and then removes the NIC's network. The machine must
// still migrate, and the NIC must not get user-mode networking, whose DHCP server would answer.
func keptNIC(c *harness.Cluster, s, to *devcluster.Server) {
	c.T.Helper()
	c.Argon(s, "network", "create", "former")
	c.Argon(s, "machine", "network", "add", "desk", "former")
	con := c.Console(s, "desk")
	con.Send("until [ -d /sys/class/net/eth1 ]; do sleep 1; done; ifconfig eth1 up\n")
	con.Send("echo disable >/sys/firmware/acpi/interrupts/gpe01 && echo ignores $((6 * 2))\n") // the event for PCI hotplug
	con.Expect("ignores 12")
	c.Argon(s, "machine", "network", "rm", "desk", "former")
	c.Argon(s, "network", "rm", "former")
	c.Migrate(s, "desk", to)
	con = c.Console(s, "desk")
	con.Send("[ -d /sys/class/net/eth1 ] && ! udhcpc -i eth1 -s /bin/true -q -n -t 2 -T 1; echo disconnected $?\n")
	con.Expect("disconnected 0")
}

// managedLAN puts a machine in a bridged network whose addresses Argon assigns. External hosts can
// reach the machine, and it keeps its address across a migration.
func managedLAN(t *testing.T, c *harness.Cluster, s, next *devcluster.Server) {
	t.Helper()
	c.Argon(s, "machine", "rm", "desk", "--force")
	c.Argon(s, "network", "rm", "office")
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge, "--subnet", "10.91.0.0/24", "--range", "10.91.0.100-10.91.0.150")
	c.Argon(s, "machine", "create", "desk", "--image", "tiny", "--memory", "128MiB", "--network", "office,ip=10.91.0.20", "--on", s.Name)
	c.Argon(s, "machine", "create", "chair", "--image", "tiny", "--memory", "128MiB", "--network", "office", "--on", next.Name)
	c.Console(s, "chair").Expect("chair has address 10.91.0.1")
	con := c.Console(s, "desk")
	con.Expect("desk has address 10.91.0.20")
	answers := func() bool { return c.AcceptsTCP("10.91.0.20:80") }
	c.Eventually("the machine responds on the LAN", answers)
	c.Migrate(s, "desk", next)
	c.Eventually("the machine responds on the LAN from another server", answers)
	c.Argon(s, "machine", "rm", "desk", "chair", "--force")
}
