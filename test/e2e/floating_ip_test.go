package e2e_test

import (
	"flag"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var addressMoves = flag.Int("address-moves", 3, "number of migrations in TestFloatingIP")

// TestFloatingIP assigns a floating IP to a machine. An external client keeps one connection
// open across migrations, and reaches the machine again after a server failure. Throughout, no two
// servers may answer for the address.
func TestFloatingIP(t *testing.T) {
	t.Parallel()
	site := netip.MustParseAddr("10.91.0.50")
	c := clusters.Get(t, harness.Namespaces)
	s, home := c.S(1), c.S(2)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "shop", "--subnet", "10.77.0.0/24")
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "128MiB", "--network", "shop", "--on", home.Name)
	watch := c.WatchLAN(site)
	c.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", site.String(), "--to", "web")
	c.Running(s, "web")
	con := c.Console(s, "web")
	con.Expect("web has address 10.77.0.")
	con.StartEchoServer()
	if shown := c.Argon(s, "floating-ip", "show", "site"); !strings.Contains(shown, home.Name) {
		t.Errorf("floating-ip show does not name server %s:\n%s", home.Name, shown)
	}

	client := c.StartEchoSession(site.String() + ":7")
	client.WaitForProgress()
	var still, silent []time.Duration
	for range *addressMoves {
		next := c.Other(s.Name, home.Name)
		client.LongestGap()
		move := c.Migrate(s, "web", next)
		client.WaitForProgress()
		home, still, silent = next, append(still, move.Downtime), append(silent, client.LongestGap())
	}
	client.Close()
	t.Logf("%d lines were echoed over one connection; per migration, the guest was paused for %s, and the client received nothing for %s",
		client.Echoed(), medianAndMax(still), medianAndMax(silent))

	turns := watch.Turns(site)
	lost, killed := turns[len(turns)-1].Host, time.Now()
	must(t, home.Kill(t.Context()))
	c.Running(s, "web", home.Name)
	c.Eventually("the floating IP reaches the machine on another server", func() bool { return c.AcceptsTCP(site.String() + ":80") })
	var after time.Duration
	for _, turn := range watch.Turns(site) {
		if after == 0 && turn.Began.After(killed) && turn.Host != lost {
			after = turn.Began.Sub(killed)
		}
	}
	if after == 0 {
		t.Fatalf("no other server answered for the floating IP after the failure: %+v", watch.Turns(site))
	}
	t.Logf("another server answered for the floating IP %v after the kill", after.Round(time.Millisecond))
	c.Argon(s, "floating-ip", "rm", "site")
	c.Eventually("no server answers for the removed floating IP", func() bool {
		turns := watch.Turns(site)
		return time.Since(turns[len(turns)-1].Ended) > time.Second
	})
}

// medianAndMax formats the median and the maximum of list.
func medianAndMax(list []time.Duration) string {
	slices.Sort(list)
	return fmt.Sprintf("%v (max %v)", list[len(list)/2].Round(time.Millisecond), list[len(list)-1].Round(time.Millisecond))
}
