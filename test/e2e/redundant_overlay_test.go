package e2e_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestRedundantOverlays cuts each of the two networks, while apps on two servers talk over a plain and an encrypted overlay.
func TestRedundantOverlays(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := imageCluster{harness.Up(t, devcluster.Options{Servers: 3, Netns: true, DataLink: true}), t.TempDir()}
	c.locally("cp $(command -v busybox) .")
	c.prints("image import busybox busybox --format app", "")
	c.prints("network create plain --subnet 10.31.0.0/24 --encrypt=false", "")
	c.prints("network create secret --subnet 10.32.0.0/24 --encrypt", "")
	for n := 1; n <= 2; n++ {
		c.prints(fmt.Sprintf("server set s%d --label n=%[1]d", n), "")
		c.prints(fmt.Sprintf("app run app%d --image busybox --stop-timeout 1s --on-label n=%[1]d "+
			"--network plain,ip=10.31.0.1%[1]d --network secret,ip=10.32.0.1%[1]d -- sleep 9999", n), "")
	}
	talks := func(when string) {
		began := time.Now()
		for _, to := range []string{"10.31.0.12", "10.32.0.12"} {
			c.Eventually("app1 reaches "+to+" "+when, func() bool {
				_, err := c.S(1).Exec(t.Context(), strings.Fields("app exec app1 -- /busybox ping -c 1 -W 1 "+to)...)
				return err == nil
			})
		}
		t.Logf("%s: both overlays work after %v", when, time.Since(began).Round(100*time.Millisecond))
	}
	warns := func(text string) {
		c.Eventually("the status says: "+text, func() bool { return strings.Contains(c.Argon(c.S(1), "status"), text) })
	}
	setLink := func(ctx context.Context, up bool) error {
		if up {
			return c.S(2).Heal(ctx)
		}
		return c.S(2).Cut(ctx)
	}
	for _, s := range c.Servers() {
		must(t, s.InNetwork(func() error { return os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0) }))
	}
	talks("at first")
	for name, set := range map[string]func(context.Context, bool) error{"the main switch": c.SetMainSwitch, "a main link": setLink} {
		must(t, set(t.Context(), false))
		talks("without " + name)
		warns("the main network is down on server")
		must(t, set(t.Context(), true))
		must(t, c.SetDataSwitch(t.Context(), false))
		talks("without the data switch, after " + name)
		warns("the data network is down on server")
		must(t, c.SetDataSwitch(t.Context(), true))
	}
}
