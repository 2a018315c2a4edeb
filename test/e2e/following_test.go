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

var addressMoves = flag.Int("address-moves", 3, "how often TestFollowingAddress moves its machine")

// An address outside leads to a machine. A client there holds one connection to it while the
// machine goes from server to server, and finds it again when a server is lost. All the time it
// is watched that no two servers answer for it.
func TestFollowingAddress(t *testing.T) {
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
	con.Hear("web has address 10.77.0.")
	con.Repeats()
	if shown := c.Argon(s, "floating-ip", "show", "site"); !strings.Contains(shown, home.Name) {
		t.Errorf("it runs on %s:\n%s", home.Name, shown)
	}

	client := c.Converse(site.String() + ":7")
	client.GoesOn()
	var still, silent []time.Duration
	for range *addressMoves {
		next := c.Other(s.Name, home.Name)
		client.Silence()
		move := c.Migrate(s, "web", next)
		client.GoesOn()
		home, still, silent = next, append(still, move.Still), append(silent, client.Silence())
	}
	client.End()
	t.Logf("%d lines came back over one connection. In a move the machine stood still for %s, and the client heard nothing for %s",
		client.Back(), spread(still), spread(silent))

	turns := watch.Turns(site)
	lost, killed := turns[len(turns)-1].Host, time.Now()
	must(t, home.Kill(t.Context()))
	c.Running(s, "web", home.Name)
	c.Eventually("the address leads to the machine on another server", func() bool { return c.Answers(site.String() + ":80") })
	var after time.Duration
	for _, turn := range watch.Turns(site) {
		if after == 0 && turn.Began.After(killed) && turn.Host != lost {
			after = turn.Began.Sub(killed)
		}
	}
	if after == 0 {
		t.Fatalf("after its server was lost, no other answers for the address: %+v", watch.Turns(site))
	}
	t.Logf("%v after its server was killed the address was answered for by another", after.Round(time.Millisecond))
	c.Argon(s, "floating-ip", "rm", "site")
	c.Eventually("nobody answers for an address that was removed", func() bool {
		turns := watch.Turns(site)
		return time.Since(turns[len(turns)-1].Ended) > time.Second
	})
}

// spread is the middle one and the longest of some times.
func spread(list []time.Duration) string {
	slices.Sort(list)
	return fmt.Sprintf("%v, and %v at most", list[len(list)/2].Round(time.Millisecond), list[len(list)-1].Round(time.Millisecond))
}
