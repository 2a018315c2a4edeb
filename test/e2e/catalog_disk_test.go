package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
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

// While no voter can write, the etcd leader cannot confirm its term, and the other servers still renew their leases. The leader's
// server must keep its lease from expiring too, or its workloads would be restarted as soon as the disks return.
func TestAllCatalogDisksHang(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, CatalogDisk: true})
	time.Sleep(3 * record.DefaultLease) // A new cluster's grace period would hide a loss.
	began := time.Now()
	must(t, c.HangCatalog(t.Context()))
	hang, cancel := context.WithTimeout(t.Context(), minOutage)
	defer cancel()
	if _, err := c.S(1).Exec(hang, "group", "create", "during"); err == nil {
		t.Error("a write has succeeded")
	}
	<-hang.Done()
	must(t, c.FreeCatalog(t.Context()))
	time.Sleep(time.Second) // etcd revokes what has expired.
	must(t, c.WaitReady(t.Context()))
	if lost := c.Events(c.S(1), "server-lost", began); len(lost) > 0 {
		t.Errorf("a server was declared lost: %v", lost)
	}
}
