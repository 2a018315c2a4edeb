package bench_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/test/harness"
)

// moveEtcdLeader transfers etcd leadership to the given server. Every server must be a voter.
func moveEtcdLeader(b *testing.B, c *harness.Cluster, next *devcluster.Server) {
	b.Helper()
	c.Eventually("the etcd leader is "+next.Name, func() bool {
		ctx, cancel := context.WithTimeout(b.Context(), harness.Timeout)
		defer cancel()
		wanted, err := etcdStatus(ctx, b, c, next)
		if err != nil || wanted.Leader == wanted.Header.MemberId {
			return err == nil
		}
		for _, s := range c.Servers() {
			// Only the leader can transfer leadership, and an election may be in progress.
			if st, err := etcdStatus(ctx, b, c, s); err == nil && st.Leader == st.Header.MemberId {
				_, _ = etcdClient(b, c, s).MoveLeader(ctx, wanted.Header.MemberId)
			}
		}
		return false
	})
}

func etcdStatus(ctx context.Context, b *testing.B, c *harness.Cluster, s *devcluster.Server) (*clientv3.StatusResponse, error) {
	b.Helper()
	cli := etcdClient(b, c, s)
	return cli.Status(ctx, cli.Endpoints()[0])
}

// etcdClient returns a client of one server's etcd that uses that server's certificate.
func etcdClient(b *testing.B, c *harness.Cluster, s *devcluster.Server) *clientv3.Client {
	b.Helper()
	config, err := transport.TLSInfo{
		CertFile: filepath.Join(s.Dir, "server.pem"), KeyFile: filepath.Join(s.Dir, "server.key"),
		TrustedCAFile: filepath.Join(s.Dir, "ca.pem"), ServerName: "server.argon.internal",
	}.ClientConfig()
	must(b, err)
	cli, err := clientv3.New(clientv3.Config{
		Endpoints: []string{fmt.Sprintf("https://%s:%d", s.Address, identity.DefaultEtcdPort)}, TLS: config, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return c.DialContext(ctx, "tcp", address)
		})},
	})
	must(b, err)
	b.Cleanup(func() { _ = cli.Close() })
	return cli
}
