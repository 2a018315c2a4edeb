package e2e_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestRedundantNetworks cuts the main network and the data network in turn, and checks that no
// server's lease lapses and that the catalog and a volume stay writable. It also checks that
// failures and repairs are reported. The cluster has three voters and a confined server.
func TestRedundantNetworks(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 4, Netns: true, DataLink: true})
	ctx, s, worker := t.Context(), c.S(1), c.S(4)
	c.Argon(s, "server", "set", worker.Name, "--roles", "compute,store")
	c.Eventually("the server has a confined certificate", func() bool {
		return strings.Contains(logOf(t, worker), "renewed server certificate")
	})
	c.ReplaceDaemon(worker, (*devcluster.Server).Reload)
	c.Argon(s, "volume", "create", "data", "--size", "64MiB", "--replicas", "3")
	disk := connectVolume(c, s, "data")
	defer disk.disconnect()
	c.Healthy(s, "data")

	faults := 0
	// during injects a fault, and undoes it once the cluster has worked through it.
	during := func(name string, set func(context.Context, bool) error) {
		t.Helper()
		before := leaseMargins(c)
		must(t, set(ctx, false))
		began := time.Now()
		_, err := disk.WriteAt(make([]byte, 4096), 0)
		must(t, err)
		must(t, disk.Flush())
		t.Logf("%s: the first write took %v", name, time.Since(began).Round(time.Millisecond))
		checkLeasesHeld(c, name, before)
		faults++
		label := "fault" + strconv.Itoa(faults)
		c.Argon(s, "server", "set", s.Name, "--label", label+"=yes")
		for _, other := range c.Servers() {
			c.Eventually(other.Name+" sees a catalog change", func() bool {
				out, _ := other.Exec(ctx, "server", "show", s.Name)
				return strings.Contains(out, label)
			})
		}
		c.Healthy(s, "data")
		must(t, set(ctx, true))
		checkLeasesHeld(c, name+", repaired", leaseMargins(c))
	}
	setMainLink := func(one *devcluster.Server) func(context.Context, bool) error {
		return func(ctx context.Context, up bool) error {
			if up {
				return one.Heal(ctx)
			}
			return one.Cut(ctx)
		}
	}
	// The reports are checked first, because the later faults exceed the rate limit for events.
	checkLinkReports(c, "data", 3, c.SetDataSwitch)
	checkLinkReports(c, "main", 1, setMainLink(worker))
	during("main switch", c.SetMainSwitch)
	// Each failure of the data switch moves the connections back to the main network.
	for _, one := range c.Servers() {
		during("data switch", c.SetDataSwitch)
		during("main link of "+one.Name, setMainLink(one))
	}

	// Two of the three voters get their data addresses late. Without them there would be no quorum.
	c.ReplaceDaemon(c.S(2), func(late *devcluster.Server) error {
		must(t, late.AssignDataAddress(ctx, false))
		return late.Reload()
	})
	must(t, c.S(2).AssignDataAddress(ctx, true))
	for _, address := range []string{"none", c.S(3).DataAddress} {
		c.ReplaceDaemon(c.S(3), func(changed *devcluster.Server) error {
			c.Argon(s, "server", "set", changed.Name, "--data-address", address)
			return nil
		})
	}
	checkLeasesHeld(c, "restarts", leaseMargins(c))
	during("main switch after late data addresses", c.SetMainSwitch)

	// A daemon that starts during an outage finds the catalog through the addresses that it saved.
	must(t, c.SetMainSwitch(ctx, false))
	for _, one := range []*devcluster.Server{c.S(2), worker} {
		c.ReplaceDaemon(one, (*devcluster.Server).Reload)
	}
	checkLeasesHeld(c, "restarts without the main network", leaseMargins(c))
}

// checkLinkReports injects and undoes a fault that cuts the leader off from the given number of
// servers on one network, and waits for the metric and the event after each step.
func checkLinkReports(c *harness.Cluster, network string, servers int, set func(context.Context, bool) error) {
	c.T.Helper()
	for _, step := range []struct {
		up     bool
		reason string
		failed int
	}{{false, "link-failed", servers}, {true, "link-restored", 0}} {
		began := time.Now()
		must(c.T, set(c.T.Context(), step.up))
		want := fmt.Sprintf("argon_cluster_failed_links{network=%q} %d\n", network, step.failed)
		c.Eventually("the leader exports "+want, func() bool { return strings.Contains(c.Metrics(leaderOf(c, c.S(1))), want) })
		c.Eventually(step.reason+" is recorded for the "+network+" network", func() bool {
			return slices.ContainsFunc(c.Events(c.S(1), step.reason, began), func(e *argonv1.Event) bool {
				c.T.Logf("%s: %s", e.GetReason(), e.GetMessage())
				return strings.Contains(e.GetMessage(), "s4 on the "+network+" network")
			})
		})
	}
}

// leaseMargin is a server's argon_lease_margin_seconds histogram, keyed by the buckets' bounds.
type leaseMargin map[string]int

// checkLeasesHeld waits until every server has renewed its lease for longer than the TTL, and fails
// if a renewal came after the lease had lapsed.
func checkLeasesHeld(c *harness.Cluster, fault string, before []leaseMargin) {
	c.T.Helper()
	const renewals = 8
	for i, s := range c.Servers() {
		var now leaseMargin
		c.Eventually(fault+": "+s.Name+" renews its lease", func() bool {
			now = leaseMarginOf(c, s)
			return now["+Inf"] >= before[i]["+Inf"]+renewals
		})
		for _, bound := range []string{"0.5", "1", "1.5"} {
			if n := now[bound] - before[i][bound]; n > 0 {
				c.T.Logf("%s: %s renewed %d times with at most %s s left", fault, s.Name, n, bound)
				break
			}
		}
		if now["0"] > before[i]["0"] {
			c.T.Fatalf("%s: the lease of %s lapsed", fault, s.Name)
		}
	}
}

func leaseMargins(c *harness.Cluster) (all []leaseMargin) {
	c.T.Helper()
	for _, s := range c.Servers() {
		all = append(all, leaseMarginOf(c, s))
	}
	return all
}

func leaseMarginOf(c *harness.Cluster, s *devcluster.Server) leaseMargin {
	c.T.Helper()
	text, margin := c.Metrics(s), leaseMargin{}
	for line := range strings.Lines(text) {
		var bound string
		var count int
		if _, err := fmt.Sscanf(line, "argon_lease_margin_seconds_bucket{le=%q} %d", &bound, &count); err == nil {
			margin[bound] = count
		}
	}
	if _, ok := margin["0"]; !ok {
		c.T.Fatalf("%s exports no lease margin:\n%s", s.Name, text)
	}
	return margin
}
