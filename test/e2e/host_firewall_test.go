package e2e_test

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

// privateFirewallFiles gives a mount namespace its own system bus and firewall configuration.
const privateFirewallFiles = `mount -t tmpfs tmpfs /run && mkdir /run/dbus /run/lock
for dir in ufw firewalld default; do cp -a /etc/$dir /run/etc-$dir && mount --bind /run/etc-$dir /etc/$dir; done
exec "$@"`

// inPrivateNamespaces reports whether the test runs in its own mount and network namespaces. If not, it
// first runs the test there.
func inPrivateNamespaces(t *testing.T) bool {
	const variable = "ARGON_TEST_PRIVATE_NAMESPACES"
	if os.Getenv(variable) != "" {
		return true
	}
	harness.NeedRoot(t)
	harness.Binary(t) // The build may need the network.
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "sh", "-ec", privateFirewallFiles, "sh", os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), variable+"=1"), t.Output(), t.Output()
	must(t, cmd.Run())
	return false
}

// TestHostFirewalls runs firewalld on one server and ufw on the other, both with br_netfilter.
func TestHostFirewalls(t *testing.T) {
	if !inPrivateNamespaces(t) {
		return
	}
	l := newNetworkLab(t)
	daemon := func(ready string, args ...string) {
		cmd := l.hostCommand(1, args...)
		must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() }) // killed when the test's context ends
		l.Eventually(args[0]+" is ready", func() bool { return l.hostCommand(1, "sh", "-c", ready).Run() == nil })
	}
	l.onHost(1, "sysctl net.bridge.bridge-nf-call-iptables=1; firewall-offline-cmd --add-port 7440-7446/tcp --add-port 8080/tcp")
	daemon("test -S /run/dbus/system_bus_socket", "dbus-daemon", "--system", "--nofork", "--nopidfile")
	daemon("firewall-cmd --state", "firewalld", "--nofork", "--nopid", "--log-target", "console")
	l.onHost(2, "sysctl net.bridge.bridge-nf-call-iptables=1; ufw allow 7440:7446/tcp; ufw allow 8080/tcp; ufw --force enable")

	l.argon("network create secure --encrypt")
	l.start("a", 1, "--network default --network secure -p 8080:80,preserve-client-ip")
	l.start("b", 2, "--network default --network secure")
	connected := func() {
		t.Helper()
		for from, to := range map[string]string{"a": "b", "b": "a"} {
			l.await(from, fetchPage(to+".default.argon"), to+"-1")
			l.await(from, fetchPage(to+".secure.argon"), to+"-1")
			l.await(from, fetchPage("10.90.0.1:8080"), "a-1") // a hairpin for one app, and NAT for the other
			l.await(from, fetchPage("10.90.0.2:8080"), "a-1")
		}
		l.awaitPage("10.90.0.2:8080", "a-1 10.90.0.254")
		l.Eventually("no conflict is reported", func() bool { return !strings.Contains(l.argon("status"), "firewall") })
	}
	connected()
	l.onHost(1, "firewall-cmd --complete-reload")
	l.onHost(2, "ufw reload")
	connected()
	l.onHost(2, "/lib/ufw/ufw-init flush-all; ufw --force enable")
	connected()

	l.argon("network create lan --bridge br0 --subnet 10.91.0.0/24 --range 10.91.0.50-10.91.0.60")
	l.start("c", 2, "--network lan,ip=10.91.0.50")
	l.awaitPage("10.91.0.50", "c-1")

	// Argon does not change an administrator's own ruleset, but names the rules that it lacks.
	l.onHost(2, "nft 'table inet own { chain forward { type filter hook forward priority 0; policy drop; }; }'")
	var commands []string
	l.Eventually("status reports the conflict", func() bool {
		unwrapped := strings.Join(strings.Fields(l.argon("status")), " ")
		commands = regexp.MustCompile(`nft '.*?'`).FindAllString(unwrapped, -1)
		return len(commands) > 0
	})
	if out, err := l.S(1).Command(t.Context(), "network", "trace", "a", "b:80").CombinedOutput(); err == nil || !bytes.Contains(out, []byte("insert rule inet own forward")) {
		t.Errorf("the trace does not name the rule: %v\n%s", err, out)
	}
	l.onHost(2, strings.Join(commands, "\n"))
	connected()
}
