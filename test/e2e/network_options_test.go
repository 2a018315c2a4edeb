package e2e_test

import (
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/network/networktest"
	"github.com/argon-cluster/argon/test/harness"
)

// networkLab is a cluster of two servers whose apps are BusyBox web servers.
type networkLab struct {
	*harness.Cluster
	image string
}

// labImage builds an image with BusyBox and keepalived. Its page shows the host name and the client.
const labImage = `mkdir -p root/bin root/run root/tmp root/www/cgi-bin && cd root
cp "$(which busybox)" "$(which keepalived)" bin && bin/busybox --install bin
cp --parents -L $(ldd bin/keepalived | grep -o '/[^ ]*') .
printf '#!/bin/sh\necho; echo $(hostname) $REMOTE_ADDR\n' >www/cgi-bin/index.cgi && chmod +x www/cgi-bin/index.cgi
tar -cf ../lab.tar .`

func newNetworkLab(t *testing.T) networkLab {
	harness.NeedRoot(t)
	l := networkLab{Cluster: harness.Up(t, devcluster.Options{Servers: 2, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(time.Minute)}})}
	dir := t.TempDir()
	l.onHost(1, "cd "+dir+"\n"+labImage)
	l.image = filepath.Join(dir, "lab.tar")
	for _, s := range l.Servers() {
		l.argon("server set " + s.Name + " --label name=" + s.Name)
	}
	return l
}

func (l networkLab) argon(command string) string {
	l.T.Helper()
	return l.Argon(l.S(1), strings.Fields(command)...)
}

// start runs a web server that listens only on IPv4.
func (l networkLab) start(app string, server int, flags string) {
	l.T.Helper()
	l.argon(fmt.Sprintf("app run %s --image %s --on-label name=s%d --stop-timeout 1s %s -- httpd -f -p 0.0.0.0:80 -h /www", app, l.image, server, flags))
}

func (l networkLab) hostCommand(server int, args ...string) *exec.Cmd {
	return exec.CommandContext(l.T.Context(), "ip", append([]string{"netns", "exec", l.S(server).Namespace()}, args...)...)
}

// onHost runs a script in a server's network namespace.
func (l networkLab) onHost(server int, script string) string {
	l.T.Helper()
	out, err := l.hostCommand(server, "sh", "-ec", script).CombinedOutput()
	if err != nil {
		l.T.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// inApp returns the output of a script in an app, even if the script fails.
func (l networkLab) inApp(app, script string) string {
	l.T.Helper()
	return l.Argon(l.S(1), "app", "exec", app, "--", "sh", "-c", "exec 2>&1\n"+script+"\ntrue")
}

// await repeats a script in an app until its output contains want.
func (l networkLab) await(app, script, want string) {
	l.T.Helper()
	l.awaitOutput(app+": "+script, want, func() string { return l.inApp(app, script) })
}

func (l networkLab) awaitOutput(what, want string, run func() string) {
	l.T.Helper()
	last := ""
	l.Eventually(fmt.Sprintf("%s returns %q", what, want), func() bool {
		if out := run(); out != last {
			last = out
			l.T.Logf("%s: %q", what, out)
		}
		return strings.Contains(last, want)
	})
}

func (l networkLab) awaitPage(address, want string) {
	l.T.Helper()
	l.awaitOutput(address, want, func() string { return l.Get("http://" + address) })
}

func fetchPage(address string) string {
	return "timeout 5 busybox wget -Y off -qO- http://" + address + "/"
}

func TestPortOptions(t *testing.T) {
	l := newNetworkLab(t)
	l.onHost(2, "ip route add 10.129.3.0/24 via 10.91.0.254")
	l.Eventually("the route is reported", func() bool { return strings.Contains(l.argon("server show s2 -o json"), "10.129.0.0/16") })
	if out := l.argon("network create back"); strings.Contains(out, "10.129.") {
		t.Errorf("the automatic subnet overlaps a route:\n%s", out)
	}
	l.start("web", 1, "--network default --network back -p 8079-8081:79-81 -p 127.0.0.1:8090:80 -p 8443:80,preserve-client-ip")
	l.start("db", 2, "")
	l.start("shop-db", 2, "--network back,alias=db,alias=my_db.example")

	l.await("web", fetchPage("db"), "shop-db-1")
	l.await("web", fetchPage("my_db.example"), "shop-db-1")
	if out := l.inApp("web", "nslookup -type=aaaa db"); strings.Contains(out, "Address: fd") {
		t.Errorf("DNS returns the IPv6 address of an app:\n%s", out)
	}

	l.onHost(1, "ip address add 10.90.0.77/24 dev eth0")
	for _, ip := range []string{"10.90.0.1", "10.90.0.2", "10.91.0.1", "10.90.0.77"} {
		l.awaitPage(ip+":8080", "web-1 10.128.0.1")
		l.awaitPage(ip+":8443", ".0.254")
		l.await("web", fetchPage(ip+":8080"), "web-1")
		l.await("web", fetchPage(ip+":8443"), "web-1")
	}
	l.argon("network trace web 10.91.0.1:8080")
	l.onHost(2, fetchPage("127.0.0.1:8090")+"\n"+fetchPage("[::1]:8443"))
	if l.AcceptsTCP("10.90.0.2:8090") {
		t.Error("a port that is bound to loopback is reachable from outside")
	}

	// Publishing the port of a host service must not expose that service.
	networktest.Open(t, l.S(1).Namespace()).Do(func() error {
		ln, err := net.Listen("tcp", ":9100")
		if err == nil {
			t.Cleanup(func() { _ = ln.Close() })
			go networktest.ServeEcho(ln)
		}
		return err
	})
	l.start("intruder", 1, "-p 9100:80")
	if out := l.inApp("intruder", "echo hello | timeout 3 nc 10.90.0.1 9100"); strings.Contains(out, "hello") {
		t.Error("an app reached a service of its host")
	}
}

func TestOverlayMTU(t *testing.T) {
	l := newNetworkLab(t)
	l.Eventually("the link MTU is reported", func() bool { return strings.Contains(l.argon("server show s2 -o json"), `"linkMtu"`) })
	for name, mtu := range map[string]int{"plain": 1450, "encrypted": 1370} {
		l.argon(fmt.Sprintf("network create %s --mtu 1280 --encrypt=%t", name, name == "encrypted"))
		l.ArgonFails(l.S(1), "network", "set", name, "--mtu", strconv.Itoa(mtu+1))
		l.argon(fmt.Sprintf("network set %s --mtu %d", name, mtu))
		l.start(name+"-a", 1, "--network "+name)
		l.start(name+"-b", 2, "--network "+name)
		l.await(name+"-a", "cat /sys/class/net/eth0/mtu", strconv.Itoa(mtu))
		l.inApp(name+"-b", "head -c 100000 /dev/zero >/www/index.html")
		l.await(name+"-a", fetchPage(name+"-b")+" | wc -c", "100000")
		l.ArgonFails(l.S(1), "network", "set", name, "--mtu", "1300")
	}
}

// keepalivedScript starts keepalived with a priority, further options and a virtual IP.
const keepalivedScript = `cat >/tmp/vrrp.conf <<END
vrrp_instance web {
	interface eth0
	virtual_router_id 7
	priority %d
	%s
	virtual_ipaddress {
		%s
	}
}
END
setsid keepalived --vrrp --dont-fork --log-console -f /tmp/vrrp.conf >/tmp/log 2>&1 </dev/null &`

// TestKeepalived moves a virtual IP between guests on different servers with multicast VRRP.
func TestKeepalived(t *testing.T) {
	l := newNetworkLab(t)
	for _, tc := range []struct{ name, network, ip, nic, vrrp string }{
		{"overlay", "--subnet 10.7.0.0/24", "10.7.0.100", "", ""},
		{"ipv6", "--subnet fd07::/64", "fd07::100", "", ""},
		{"vmac", "--subnet 10.8.0.0/24 --encrypt", "10.8.0.100", ",allow-mac=00:00:5e:00:01:07", "use_vmac"},
		{"lan", "--bridge br0 --subnet 10.91.0.0/24 --range 10.91.0.50-10.91.0.60", "10.91.0.100", ",allow-mac=00:00:5e:00:01:07", "use_vmac"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := networkLab{l.For(t), l.image}
			master, backup, client := tc.name+"-master", tc.name+"-backup", tc.name+"-client"
			flags, page := "--cap-add NET_ADMIN,NET_RAW --network "+tc.name, fetchPage(net.JoinHostPort(tc.ip, "81"))
			l.argon("network create " + tc.name + " " + tc.network)
			l.start(client, 2, flags+",ip="+strings.TrimSuffix(tc.ip, "0"))
			for i, app := range []string{master, backup} {
				l.start(app, i+1, flags+",allow-ip="+tc.ip+tc.nic)
				l.inApp(app, "httpd -p 81 -h /www\n"+fmt.Sprintf(keepalivedScript, 200-100*i, tc.vrrp, tc.ip))
				l.await(client, page, master)
			}
			l.inApp(master, "ip link set eth0 down")
			l.await(client, page, backup)

			// The backup gives up the address only if it receives the master's advertisements.
			l.inApp(master, "ip link set eth0 up")
			l.await(backup, "ip address | grep -q "+tc.ip+"/ || echo released", "released")

			l.inApp(client, "ip address add 192.0.2.9/24 dev eth0; timeout 1 nc 192.0.2.10 80")
			if out := l.argon("network show " + tc.name); !strings.Contains(out, client+"-1: ") {
				t.Errorf("the spoofed packets were not counted:\n%s", out)
			}
		})
	}
}
