package e2e_test

import (
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

func TestXen417Conformance(t *testing.T) { checkXenConformance(t, harness.Xen417) }
func TestXen420Conformance(t *testing.T) { checkXenConformance(t, harness.Xen420) }

// checkXenConformance runs the hypervisor conformance suite in each mode. Each mode takes several minutes.
func checkXenConformance(t *testing.T, system harness.System) {
	image := harness.XenImage(t)
	host := system.Boot(t, map[string]string{
		"bin/xen.test": harness.StaticTest(t, "xen.test", "./internal/hypervisor/xen"),
		"guest":        image, "guest.kernel": image + ".kernel", "guest.initrd": image + ".initrd",
	})
	for _, mode := range []string{"pv", "pvh", "hvm"} {
		out := host.Run("xen.test -test.v -test.run 'TestConformance/" + mode + "$' -guest /data/guest")
		if t.Log(out); !strings.Contains(out, "--- PASS: TestConformance/"+mode) {
			t.Errorf("the suite did not run in mode %s", mode)
		}
	}
}

// emulatedLease is long enough for a server whose only CPU is emulated and shared with its guests.
const emulatedLease = 20 * time.Second

// xenCluster has a QEMU server (s1), a witness (s2) and nested Xen servers.
type xenCluster struct{ nestedCluster }

func newXenCluster(t *testing.T, names ...string) *xenCluster {
	harness.NeedRoot(t)
	image := harness.XenImage(t)
	c := harness.Up(t, devcluster.Options{Servers: 2, Witness: true, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(emulatedLease)}})
	c.WatchInterval = time.Second
	x := &xenCluster{nestedCluster{Cluster: c}}
	for n, name := range names {
		x.hosts = append(x.hosts, c.AddServer(harness.Xen417, n, name, harness.Binary(t)))
	}
	x.argon("image", "import", "guest", image)
	x.refuses("no available server has Xen with support for mode pv", "machine", "create", "web", "--image", "guest", "--hypervisor", "xen", "--xen-mode", "pv")
	for _, h := range x.hosts {
		h.Join(c, "--roles", "compute,store") // etcd would use all of a nested dom0's CPU.
		x.awaitServer(h.Name)
	}
	return x
}

func (x *xenCluster) refuses(want string, args ...string) {
	x.T.Helper()
	checkRefused(x.Cluster, want, args...)
}

// checkRefused checks that a command fails with the given text, and creates no machine or volume.
func checkRefused(c *harness.Cluster, want string, args ...string) {
	c.T.Helper()
	count := func() int {
		return strings.Count(c.Argon(c.S(1), "volume", "ls", "-o", "json")+c.Argon(c.S(1), "machine", "ls", "-o", "json"), `"meta"`)
	}
	before := count()
	if got := c.ArgonFails(c.S(1), args...); !strings.Contains(got, want) || count() != before {
		c.T.Errorf("got %q and %d records, want %q and %d records", got, count(), want, before)
	}
}

func (x *xenCluster) awaitServer(name string) {
	x.T.Helper()
	awaitCapability(x.Cluster, name, argonv1.Capability_CAPABILITY_XEN_PV)
}

// repairDriver starts a daemon that cannot use Xen, and removes the cause. The server must notice that without help.
func (x *xenCluster) repairDriver(h *harness.EmulatedHost) {
	h.Run("rmmod nbd && modprobe nbd max_part=1 && " + killDaemon)
	awaitLiveServer(x.Cluster, h.Name, "has lost Xen", func(s *argonv1.Server) bool {
		return !record.HasCapability(s, argonv1.Capability_CAPABILITY_XEN_PV)
	})
	h.Run("rmmod nbd")
	x.awaitServer(h.Name)
}

const killDaemon = `kill -9 $(busybox ps | awk '/role=[d]aemon/ { print $1 }')`

// TestXenCluster moves a PV guest between two Xen servers in every way that Argon has.
func TestXenCluster(t *testing.T) {
	x := newXenCluster(t, "xen1", "xen2")
	w := x.createGuest("pv")
	x.migrate(w, 5)
	x.failOver(x.restoreCheckpoint(w, killDaemon))
}

// TestXenPreCopy migrates a PVH guest, which keeps running while its memory is copied.
func TestXenPreCopy(t *testing.T) {
	x := newXenCluster(t, "xen1", "xen2")
	w := x.createGuest("pvh")
	x.rebalance(w) // The balancer would skip a machine that has moved within the last hour.
	x.migrate(w, 1)

	// A drain migrates the guest too.
	home, other := x.home()
	x.argon("server", "drain", home.Name, "--yes")
	awaitBoot(x.Cluster, w, 1)
	if now, _ := x.home(); now != other {
		t.Errorf("the machine runs on %s after the drain, want %s", now.Name, other.Name)
	}
}

// rebalance waits until the balancer has migrated the guest away from another machine. It uses an
// anti-affinity rule, because a move for load would have to wait minutes for a usage report.
func (x *xenCluster) rebalance(w *harness.Watcher) {
	home, other := x.home()
	x.argon("machine", "create", "neighbor", "--image", "guest", "--hypervisor", "xen", "--xen-mode", "pv", "--memory", "160MiB",
		"--on", home.Name, "--pin", "--anti-affinity", "pair", "--cpu-cap", "5%")
	x.argon("machine", "set", "web", "--anti-affinity", "pair")
	x.argon("cluster", "set", "--balance", "auto")
	x.T.Log(x.argon("balance", "show"))
	x.Eventually("rebalancing has moved the machine", func() bool {
		now, _ := x.home()
		return now == other
	})
	awaitBoot(x.Cluster, w, 1)
	x.argon("machine", "rm", "neighbor", "--force", "--yes")
}

func (x *xenCluster) createGuest(mode string) *harness.Watcher {
	x.argon("machine", "create", "web", "--image", "guest", "--hypervisor", "xen", "--xen-mode", mode, "--memory", "160MiB",
		"--replicas", "3", "--publish", "8080:80")
	x.addFloatingIP()
	w := x.Watch(8080, x.S(1))
	awaitBoot(x.Cluster, w, 1)
	return w
}

// migrate moves the guest back and forth while a client holds a TCP connection to its floating IP.
func (x *xenCluster) migrate(w *harness.Watcher, times int) {
	x.refuses("cannot cross hypervisors", "machine", "migrate", "web", "--to", "s1")
	x.Console(x.S(1), "web").StartEchoServer()
	var conn net.Conn
	x.Eventually("the floating IP reaches the guest", func() bool {
		conn, _ = x.DialContext(x.T.Context(), "tcp", net.JoinHostPort(nestedFloatingIP, "7"))
		return conn != nil
	})
	defer conn.Close()
	for i := range times {
		_, to := x.home()
		w.LongestPause()
		m := x.MigrateTo(x.S(1), "web", to.Name)
		awaitBoot(x.Cluster, w, 1)
		// A harness.EchoSession would send more than a nested guest can handle.
		must(x.T, conn.SetDeadline(time.Now().Add(harness.Timeout)))
		fmt.Fprintln(conn, i)
		var echoed int
		if _, err := fmt.Fscanln(conn, &echoed); err != nil || echoed != i {
			x.T.Fatalf("the connection returned %d, want %d: %v", echoed, i, err)
		}
		x.T.Logf("migration %d took %v; suspended for %v; no new record for %v", i+1, m.Took, m.QEMU, w.LongestPause())
	}
}

// takeOver injects a fault into the machine's server. It calls fenced as soon as the machine has
// left that server, and waits until the guest counts in its nth boot.
func (x *xenCluster) takeOver(w *harness.Watcher, boot int, name string, fault func(*harness.EmulatedHost), fenced func(*harness.EmulatedHost) bool) *harness.EmulatedHost {
	x.T.Helper()
	home, _ := x.home()
	began := time.Now()
	fault(home)
	x.Eventually("the machine has left "+home.Name, func() bool {
		v, err := x.Machine(x.S(1), "web")
		return err == nil && v.GetStatus().GetServerName() != home.Name
	})
	if !fenced(home) {
		x.T.Fatalf("%s: the domain on %s could still run after the takeover", name, home.Name)
	}
	on := x.Running(x.S(1), "web", home.Name)
	started := time.Since(began)
	awaitBoot(x.Cluster, w, boot)
	x.T.Logf("%s: started on %s after %v, counting after %v (lease %v)", name, on, started, time.Since(began), emulatedLease)
	return home
}

// rejoin waits until a server is back, has no domain, and has all of the machine's data.
func (x *xenCluster) rejoin(h *harness.EmulatedHost) {
	if h.Down() {
		h.PowerOn()
	}
	x.awaitServer(h.Name)
	x.Eventually("the old domain is destroyed", func() bool { return !strings.Contains(h.Run("xl list"), "web") })
	x.Healthy(x.S(1), "web")
}

func (x *xenCluster) failOver(w *harness.Watcher) {
	type host = harness.EmulatedHost
	x.Healthy(x.S(1), "web")
	x.rejoin(x.takeOver(w, 2, "killed server", (*host).PowerOff, (*host).Down))

	paused := func(h *host) bool { return regexp.MustCompile(`web\S* .* --p--- `).MatchString(h.Run("xl list")) }
	isolated := x.takeOver(w, 3, "isolated server", func(h *host) { h.Run("ifconfig eth0 down") }, paused)
	isolated.Run("ifconfig eth0 up")
	x.rejoin(isolated)

	x.argon("machine", "stop", "web")
	x.argon("machine", "set", "web", "--hypervisor", "any")
	x.argon("machine", "start", "web")
	awaitBoot(x.Cluster, w, 4)
	x.Healthy(x.S(1), "web")
	// A real-time process takes dom0's only vCPU from all other processes. The domain keeps running.
	hang := func(h *host) {
		h.Type(`echo -1 >/proc/sys/kernel/sched_rt_runtime_us; chrt -f 99 dash -c 'while :; do :; done'`)
	}
	x.takeOver(w, 5, "hung dom0", hang, func(h *host) bool { return strings.Contains(h.Console(), "Watchdog timer fired for domain 0") })

	x.takeOver(w, 6, "last Xen server killed", (*host).PowerOff, (*host).Down)
	if v, err := x.Machine(x.S(1), "web"); err != nil || v.GetStatus().GetServerName() != "s1" {
		x.T.Fatalf("the machine is on %q, want QEMU on s1: %v", v.GetStatus().GetServerName(), err)
	}
}
