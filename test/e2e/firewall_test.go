package e2e_test

import (
	"strings"
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

// TestFirewall checks that a machine accepts traffic only from the sources that its firewall
// allows, no matter which server runs the machine. Published ports must still forward to the
// machine, and established connections must stay open.
func TestFirewall(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "shop", "--subnet", "10.77.0.0/24")
	for name, on := range map[string]string{"web": s.Name, "db": c.S(2).Name} {
		c.Argon(s, "machine", "create", name, "--image", "tiny", "--memory", "128MiB", "--network", "shop", "--on", on)
	}
	c.Argon(s, "machine", "set", "db", "--publish", "8080:80")
	c.Argon(s, "firewall", "create", "no-db", "--network", "shop", "--to", "db", "--deny")
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 3)

	web := c.Console(s, "web")
	web.Expect("built-in shell") // wait for the shell, because input sent earlier would be lost
	web.Expect("web has address 10.77.0.")
	web.Send(`db=$(nslookup db | sed -n '/^Name/,$s/^Address: //p')` + "\n")
	web.Send(`ask() { printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 5 $db 80 | grep -q boot; }` + "\n")
	web.Send("ask || ping -c 1 -W 2 $db || echo barred $((6 * 7))\n")
	web.Expect("barred 42")
	if out, err := s.Exec(t.Context(), "network", "trace", "web", "db:80"); err == nil || !strings.Contains(out, "rule no-db denies TCP 80 in") {
		t.Errorf("trace does not name the denying rule: %v\n%s", err, out)
	}

	// Allow traffic to one port from sources that have a given label.
	c.Argon(s, "firewall", "create", "app-db", "--network", "shop", "--to", "db", "--from", "label:role=app", "--port", "80", "--allow", "--priority", "5")
	c.Argon(s, "machine", "set", "web", "--label", "role=app")
	web.Send("until ask; do sleep 1; done; ping -c 1 -W 2 $db || echo let in $((6 * 8))\n")
	web.Expect("let in 48")
	if out := c.Argon(s, "network", "trace", "web", "db:80"); !strings.Contains(out, "rule app-db allows TCP 80 in") {
		t.Errorf("trace does not name the allowing rule:\n%s", out)
	}

	// The rules must be in place on the destination server before the machine arrives.
	c.Migrate(s, "db", c.S(3))
	web.Send("until ask; do sleep 1; done; ping -c 1 -W 2 $db || echo likewise $((6 * 9))\n")
	web.Expect("likewise 54")
	c.Argon(s, "firewall", "rm", "app-db")
	web.Send("while ask; do sleep 1; done; echo barred again $((6 * 5))\n")
	web.Expect("barred again 30")
	awaitCount(c, w, 3)
}
