package e2e_test

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
	"github.com/argon-cluster/argon/test/harness"
)

// storeTest is a cluster with a Ceph store named "big". Commands run on the server "via".
type storeTest struct {
	*harness.Cluster
	t   *testing.T
	via *devcluster.Server
}

func newStoreTest(t *testing.T, o devcluster.Options) *storeTest {
	cephtest.Require(t)
	c := harness.Up(t, o)
	return &storeTest{Cluster: c, t: t, via: c.S(o.Servers)}
}

// succeeds runs a command whose output must contain want.
func (c *storeTest) succeeds(line, want string) {
	c.t.Helper()
	if got := c.Argon(c.via, strings.Fields(line)...); !strings.Contains(got, want) {
		c.t.Errorf("%s: got %s, want substring %q", line, got, want)
	}
}

// fails runs a command whose error must contain want.
func (c *storeTest) fails(line, want string) {
	c.t.Helper()
	if got := c.ArgonFails(c.via, strings.Fields(line)...); !strings.Contains(got, want) {
		c.t.Errorf("%s: got %s, want substring %q", line, got, want)
	}
}

func (c *storeTest) store() *argonv1.Store { return getStore(c.t, c.Cluster, c.via, "big") }

// cephClient returns a server's client for the store "big".
func cephClient(s *devcluster.Server) *cephcli.Client {
	return &cephcli.Client{Conf: filepath.Join(filepath.Dir(client.SocketPath(s.Dir)), "ceph-clients", "big.conf"), User: deploy.User}
}

// ceph runs one of Ceph's programs until it succeeds.
func (c *storeTest) ceph(s *devcluster.Server, line string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.Timeout)
	defer cancel()
	for args := strings.Fields(line); ; {
		out, err := cephClient(s).Run(ctx, args[0], args[1:]...)
		if err == nil {
			return string(out)
		}
		c.t.Log(err)
		must(c.t, backoff.Sleep(ctx, time.Second))
	}
}

func (c *storeTest) daemons(s *devcluster.Server) []int {
	pids, err := s.PIDs(devcluster.Ceph)
	must(c.t, err)
	return pids
}

// TestStore follows a deployed store on one server from its creation to its removal.
func TestStore(t *testing.T) {
	c := newStoreTest(t, devcluster.Options{Servers: 1})
	s, device := c.via, cephtest.Device(t, osdBytes)
	c.fails("store create big --replicas 2 --disk s1:"+device, "too few for 2 replicas")
	c.fails("store create big --disk s1:/dev/null", "block device")
	document := c.File("{kind: store, name: big, spec: {disks: ['s1:" + device + "']}}")
	c.succeeds("apply -f "+document, "")
	c.Eventually("the store is healthy", func() bool { return c.store().GetStatus().GetHealth() == cephrecord.StoreHealthy })
	c.succeeds("diff -f "+document, "")
	c.succeeds("status", "big healthy")
	c.succeeds("disk ls", "ceph:big")
	c.fails("disk add s1 --yes --store big "+device, "in use")
	c.fails("disk rm s1 osd.0", "too few for 1 replica")
	c.fails("secret rm "+c.store().GetStatus().GetCeph().GetKeySecret(), "is the key of store big")
	c.fails("cluster set --default-store other", "other")
	c.succeeds("cluster set --default-store big", "big")
	c.fails("store rm big --yes", "default store")
	c.succeeds("cluster set --default-store mirror", "mirror")
	t.Run("conformance", func(t *testing.T) {
		t.Logf("%s", run(t, "go", "test", "-v", "-vet=off", "-count=1", "../../internal/volume/ceph/rbd", "-run=TestRBD/conformance", "-store-conf", cephClient(s).Conf))
	})
	c.ceph(s, "rados -p rbd put object "+c.File("content"))

	before := c.daemons(s)
	must(t, s.Kill(t.Context(), devcluster.Daemon))
	c.Eventually("the daemon has restarted", func() bool { return c.store() != nil })
	t.Run("external", func(t *testing.T) { testExternalStore(t, c) })
	if after := c.daemons(s); len(after) != 4 || !slices.Equal(before, after) {
		t.Errorf("Ceph's processes after a daemon restart: got %v, want %v", after, before)
	}

	must(t, s.Kill(t.Context()))
	must(t, s.Start(t.Context()))
	if got := c.ceph(s, "rados -p rbd get object -"); got != "content" {
		t.Errorf("object after a crash: got %q, want content", got)
	}
	c.ceph(s, "ceph osd pool set-quota rbd max_objects 1")
	c.Eventually("the store is full", func() bool { return c.store().GetStatus().GetFull() })

	c.succeeds("store rm big --yes", "")
	if _, err := deploy.CheckDevice(t.Context(), device); err != nil || len(c.daemons(s)) > 0 {
		t.Errorf("after removal: device: %v; Ceph's processes: %v", err, c.daemons(s))
	}
}

// testExternalStore adds the Ceph of another Argon cluster as an external store.
func testExternalStore(t *testing.T, owner *storeTest) {
	c := newStoreTest(t, devcluster.Options{Servers: 1})
	key := func(user string, caps ...string) string {
		out, err := cephClient(owner.via).Run(t.Context(), "ceph", append([]string{"auth", "get-or-create", "client." + user}, caps...)...)
		must(t, err)
		return string(out)
	}
	keyring := func(user string, caps ...string) string { return " --keyring " + c.File(key(user, caps...)) }
	conf := "[global]\nmon host = " + owner.store().GetStatus().GetCeph().GetMonitors() + "\n"
	reader := cephcli.Client{Conf: c.File(conf + key("reader", "mon", "profile rbd, allow r")), User: "reader"}
	for _, service := range []string{"mgr", "fs"} { // The guide says that this key can find these daemons.
		must(t, reader.JSON(t.Context(), new(any), "ceph", service, "dump"))
	}
	add := "store add big --pool rbd --conf " + c.File(conf)
	limited, admin := keyring("rbd", "mon", "profile rbd", "osd", "profile rbd pool=rbd"), keyring(deploy.User)
	wrong := " --keyring " + c.File("[client.rbd]\nkey = "+deploy.NewKey())
	c.fails(add+wrong, "the key is wrong")
	c.fails(add+keyring("weak", "mon", "allow r", "osd", "allow rwx"), "cannot blocklist")
	c.fails(add+limited+" --pool other", "pool other does not exist")
	c.fails(add+limited+" --pool shares-data", "cannot write")
	c.fails(add+admin+" --fs other", "file system other does not exist")
	c.succeeds(add+limited, "external")
	if got := c.store().GetStatus().GetDaemonAddresses(); !slices.Contains(got, owner.store().GetStatus().GetDeployment().GetMonitors()[0].GetAddress()) {
		t.Errorf("addresses of the new store's daemons: got %v, want the monitor's", got)
	}
	c.fails("store set big"+wrong, "the key is wrong")
	c.fails("store set big --monitors 127.253.0.1", "unreachable")
	c.succeeds("store set big"+admin, "external")
	c.succeeds("store set big --monitors "+c.store().GetStatus().GetCeph().GetMonitors()+",127.253.0.1", "external")
	c.Argon(c.via, "image", "import", "tiny", harness.TinyImage(t))
	c.succeeds("machine create guest --image tiny --memory 128MiB", "")
	if out, _ := c.via.Exec(t.Context(), "network", "trace", "guest", "127.253.0.1:3300"); !strings.Contains(out, "belongs to a Ceph store") {
		t.Errorf("a monitor that is not in Ceph's map is not reserved:\n%s", out)
	}
	c.succeeds("diff -f "+c.File(c.Argon(c.via, "get", "store", "big", "-o", "yaml")), "")
	c.succeeds("store rm big", "")
}

// TestStoreFailover pauses and kills servers that have a monitor and an OSD, and logs how long a
// connected RBD client waits. The first victim has the leading monitor.
func TestStoreFailover(t *testing.T) {
	c := newStoreTest(t, devcluster.Options{Servers: 3, Zones: true})
	createCephStore(t, c.Cluster, "big", c.Servers()...)
	c.succeeds("store show big", "3, one per zone")
	c.ceph(c.via, "ceph osd pool create manual 1")
	if got := c.ceph(c.via, "ceph osd pool get manual all"); !strings.Contains(got, "size: 3") || !strings.Contains(got, "argon-zone") {
		t.Errorf("a pool that was created by hand lacks the store's redundancy:\n%s", got)
	}
	c.ceph(c.via, "ceph osd pool application enable manual rbd")
	rewrite := c.openImage()
	for _, fault := range []struct {
		victim int
		kill   bool
	}{{1, false}, {2, false}, {1, true}} {
		c.Eventually("the store is healthy", func() bool { return c.store().GetStatus().GetHealth() == cephrecord.StoreHealthy })
		rewrite()
		victim, began := c.S(fault.victim), time.Now()
		if fault.kill {
			must(t, victim.Kill(t.Context()))
		} else {
			must(t, victim.Pause(t.Context()))
		}
		rewrite()
		t.Logf("%+v: I/O resumed after %v", fault, time.Since(began))
		c.Eventually("the loss is reported", func() bool {
			return c.store().GetStatus().GetHealth() > cephrecord.StoreHealthy && len(c.Events(c.via, "store-failover", began)) > 0
		})
		if fault.kill {
			must(t, victim.Start(t.Context()))
		} else {
			must(t, victim.Resume())
		}
	}
}

// openImage connects a client to an image with objects in every placement group. The returned function
// verifies the previous content of the whole image and overwrites it.
func (c *storeTest) openImage() func() {
	c.ceph(c.via, "rbd create image --size 256K --object-size 4K")
	cmd := exec.CommandContext(c.t.Context(), "qemu-io", "--format=raw", "--nocache", "rbd:rbd/image:id=argon:conf="+cephClient(c.via).Conf)
	in, err := cmd.StdinPipe()
	must(c.t, err)
	out := &harness.Buffer{}
	cmd.Stdout, cmd.Stderr = out, out
	must(c.t, cmd.Start())
	c.t.Cleanup(func() { _ = cmd.Wait() })
	commands := 0
	return func() {
		for _, verb := range []string{"read", "write"} {
			commands++
			fmt.Fprintf(in, "%s -P %d 0 256k\n", verb, commands/2)
			c.Eventually("the "+verb+" completes", func() bool {
				text := string(out.Bytes())
				if strings.Contains(text, "failed") {
					c.t.Fatal(text)
				}
				return strings.Count(text, "bytes at offset") == commands
			})
		}
	}
}

// TestStoreMembership moves a store that has one replica and one monitor to another disk and then to
// another server, so any premature removal loses data.
func TestStoreMembership(t *testing.T) {
	c := newStoreTest(t, devcluster.Options{Servers: 2})
	createCephStore(t, c.Cluster, "big", c.S(2))
	c.ceph(c.via, "rados -p rbd put object "+c.File("content"))
	c.via = c.S(1)
	oneDisk := func() bool { return len(c.store().GetStatus().GetDeployment().GetDisks()) == 1 }

	c.succeeds("disk replace s2 osd.0 --yes "+cephtest.Device(t, osdBytes), "osd.1")
	c.Eventually("the old disk is removed", oneDisk)

	c.fails("server drain s2", "store big")
	c.fails("server drain s2 --evacuate", "too few for 1 replica")
	c.fails("server rm s2 --yes", "disk osd.1 of store big")
	c.succeeds("disk add s1 --store big --yes "+cephtest.Device(t, osdBytes), "osd.2")
	c.succeeds("server drain s2 --evacuate", "")
	c.succeeds("server rm s2 --yes", "")
	must(t, c.S(2).Kill(t.Context()))
	c.Eventually("the removed server's disk is purged", oneDisk)
	if got := c.ceph(c.via, "rados -p rbd get object -"); got != "content" {
		t.Errorf("object after the move: got %q, want content", got)
	}
}
