package e2e_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestFloatingIPMovedDuringPartition moves a floating IP away from a server that is disconnected
// but still has its lease, and whose workload is never fenced. The new server must not answer until
// the old one has released the address.
func TestFloatingIPMovedDuringPartition(t *testing.T) {
	t.Parallel()
	site := netip.MustParseAddr("10.91.0.50")
	c := &outageCluster{Cluster: clusters.Get(t, harness.Namespaces)}
	s := c.S(1)
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "app", "run", "web", harness.Program(t), "--instances", "all", "--memory", "64MiB", "--on-failure", "stay")
	on := map[*devcluster.Server]string{}
	for _, i := range c.awaitInstances("web", len(c.Servers())) {
		on[i.server] = i.name
	}
	old, next := c.S(2), c.S(3)
	watch := c.WatchLAN(site)
	// awaitAnswer waits for an answer from a host other than the given one, and returns its sender.
	awaitAnswer := func(except string) (host string) {
		t.Helper()
		since := time.Now()
		c.Eventually("a server answers for the floating IP", func() bool {
			turns := watch.Turns(site)
			if len(turns) == 0 {
				return false
			}
			last := turns[len(turns)-1]
			host = last.Host
			return last.Ended.After(since) && host != except
		})
		return host
	}
	c.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", site.String(), "--to", on[s])
	first := awaitAnswer("")
	began := time.Now()
	c.Argon(s, "floating-ip", "set", "site", "--to", on[old])
	oldHost := awaitAnswer(first)
	t.Logf("an ordinary move took %v", time.Since(began).Round(time.Millisecond))
	c.Eventually("the instance is exempt from fencing", func() bool {
		v, _ := c.View(s, "web")
		for _, i := range v.GetStatus().GetInstances() {
			if i.GetStatus().GetServerName() == old.Name {
				return i.GetStatus().GetUnfenced()
			}
		}
		return false
	})

	api := c.API(s)
	move := &argonv1.FloatingIP{
		Meta: &argonv1.Meta{Name: "site"}, Spec: &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: on[next]}},
	}
	must(t, old.Cut(t.Context()))
	// On a busy host the lease can expire first. The request is then refused, which is safe too.
	_, _, refused := client.Update(t.Context(), api, move, "spec.to")
	t.Logf("result of the move during the partition: %v", refused)
	c.Eventually("the floating IP reports the lost server", func() bool {
		res, _ := client.Get[*argonv1.FloatingIP](t.Context(), api, "site")
		if conflicts := watch.Conflicts(); len(conflicts) > 0 {
			t.Fatalf("two servers answer: %v", conflicts)
		}
		return strings.Contains(res.GetStatus().GetProblem(), "server "+old.Name+" is lost")
	})
	if host := awaitAnswer(""); host != oldHost {
		t.Errorf("%s answers before %s has released the address", host, oldHost)
	}

	must(t, old.Heal(t.Context()))
	c.Alive(s, old)
	if refused != nil {
		c.Argon(s, "floating-ip", "set", "site", "--to", on[next])
	}
	awaitAnswer(oldHost)
	c.Argon(s, "floating-ip", "rm", "site")
	c.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", site.String(), "--to", on[s])
}
