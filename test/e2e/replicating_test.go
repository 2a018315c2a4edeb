package e2e_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/test/harness"
)

// An app that replicates its own data (etcd) has a local volume per instance. It keeps working
// while one server is down, and has all three instances again when that server returns.
func TestReplicatingApp(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "app", "run", "kv", harness.StaticBinary(t, "etcd", "go.etcd.io/etcd/server/v3"),
		"--instances", "3", "--memory", "256MiB", "--publish", "2379:2379", "--health", "http:2379/health",
		"--volume", "kv-{instance}:/data,local,size=1GiB", "--env", "ETCD_NAME=kv-{instance}", "--",
		"--data-dir", "/data/etcd",
		"--listen-client-urls", "http://0.0.0.0:2379", "--advertise-client-urls", "http://kv-{instance}:2379",
		"--listen-peer-urls", "http://0.0.0.0:2380", "--initial-advertise-peer-urls", "http://kv-{instance}:2380",
		"--initial-cluster", "kv-1=http://kv-1:2380,kv-2=http://kv-2:2380,kv-3=http://kv-3:2380")

	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{net.JoinHostPort(s.Address, "2379")},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return c.DialContext(ctx, "tcp", address)
		})},
	})
	must(t, err)
	t.Cleanup(func() { must(t, client.Close()) })
	written := 0
	write := func() {
		t.Helper()
		for end := written + 20; written < end; written++ {
			c.Eventually("a key is written", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				_, err := client.Put(ctx, fmt.Sprintf("key/%03d", written), "x")
				return err == nil
			})
		}
	}
	write()
	must(t, c.S(3).Kill(t.Context()))
	write()
	must(t, c.S(3).Start(t.Context()))
	c.Eventually("all instances are healthy again", func() bool {
		v, err := c.View(s, "kv")
		return err == nil && v.GetStatus().GetHealthy() == 3
	})
	write()
	all, err := client.Get(t.Context(), "key/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	must(t, err)
	if int(all.Count) != written {
		t.Errorf("wrote %d keys, found %d", written, all.Count)
	}
}
