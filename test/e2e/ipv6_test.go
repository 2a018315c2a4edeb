package e2e_test

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestIPv6Only runs a cluster whose servers have only IPv6 addresses. Machines on two servers
// communicate over IPv6 with each other, with external hosts and on a bridged network. Published
// ports forward to them, and a machine keeps its address after a failover.
func TestIPv6Only(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, IPv6: true})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "128MiB", "--on", c.S(2).Name, "--publish", "8080:80")
	c.Argon(s, "machine", "create", "db", "--image", "tiny", "--memory", "128MiB", "--on", s.Name, "--network", "default", "--network", "office")
	w := c.Watch(port, c.Servers()...)
	home := c.ByName(c.Running(s, "web"))
	con := c.Console(s, "db")
	con.Expect("db has address fd")
	con.Send(`at() { nslookup -type=aaaa $1 | sed -n '/^Name/,$s/^Address: //p'; }` + "\n") // the guest's other tools cannot resolve names
	con.Send(`ask() { printf 'GET / HTTP/1.0\r\n\r\n' | nc $(at $1) 80; }` + "\n")
	con.Send("until ping6 -c 1 $(at web); do sleep 1; done; echo there $((6 * 6))\n")
	con.Expect("there 36")
	con.Send("until ask web | grep boot; do sleep 1; done; echo found $((6 * 7))\n")
	con.Expect("found 42")
	con.Send("until ping6 -c 1 fd90::254; do sleep 1; done; echo outside $((6 * 8))\n")
	con.Expect("outside 48")
	con.Send("ip link set eth1 up; ip addr add fd91::5/64 dev eth1; echo in the office $((6 * 3))\n")
	con.Expect("in the office 18")
	c.Eventually("the machine responds on the LAN", func() bool {
		conn, err := c.DialContext(t.Context(), "tcp", "[fd91::5]:80")
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	})
	awaitCount(c, w, 5)

	must(t, home.Kill(t.Context()))
	c.Running(s, "web", home.Name)
	con.Send("until ask web | grep boot; do sleep 1; done; echo again $((6 * 9))\n")
	con.Expect("again 54")
	awaitCount(c, w, 5)
}
