package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestOneCatalogDiskHangs hangs etcd's disk on each voter in turn, so both the etcd leader and a follower are
// affected. The other two voters have quorum, so no request may fail, and no server may see a stale catalog.
func TestOneCatalogDiskHangs(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, CatalogDisk: true})
	for _, hung := range c.Servers() {
		func() {
			must(t, hung.HangCatalog(t.Context()))
			defer func() { must(t, hung.FreeCatalog(t.Context())) }()
			for _, s := range c.Servers() {
				name := fmt.Sprintf("%s-%s", hung.Name, s.Name)
				c.Argon(s, "volume", "create", name, "--size", "4MiB")
				for _, reader := range c.Servers() {
					if out := c.Argon(reader, "volume", "ls"); !strings.Contains(out, name) {
						t.Fatalf("%s does not list volume %s:\n%s", reader.Name, name, out)
					}
				}
			}
		}()
		must(t, c.WaitReady(t.Context()))
	}
}
