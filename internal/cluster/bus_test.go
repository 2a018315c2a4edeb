package cluster

import (
	"context"
	"crypto/tls"
	"net"
	"path/filepath"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

type unixDialer string

func (d unixDialer) Dial(string, string) (net.Conn, error) { return net.Dial("unix", string(d)) }

// TestBusBetweenServers checks that servers authenticate their bus routes with their certificates.
func TestBusBetweenServers(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.first()
	w.join()
	var copies []*nats.Conn
	for _, s := range w.all {
		b := bus.NewMesh(bus.MeshOptions{
			ServerID: s.member.ID(), ClusterID: "c", Address: s.options.Address, TLS: s.member.PeerTLS, Log: s.options.Log,
			AllowPeer: func(state tls.ConnectionState) error { return errorOf(pki.PeerIdentity(state)) },
			AppEtcd:   func(ctx context.Context) (*clientv3.Client, error) { return s.member.Membership.AppClient(ctx, s.view) },
		})
		t.Cleanup(b.Close)
		socket := filepath.Join(t.TempDir(), bus.SocketName)
		ctx, cancel := context.WithCancel(context.Background())
		ln, err := new(net.ListenConfig).Listen(ctx, "unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		var serving sync.WaitGroup
		serving.Go(func() { _ = b.Serve(ctx, ln, bus.Client{InstanceID: "c", Account: "p"}) })
		t.Cleanup(func() { cancel(); serving.Wait() })
		c, err := nats.Connect("nats://argon", nats.SetCustomDialer(unixDialer(socket)), nats.Timeout(timeout))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Close)
		copies = append(copies, c)
	}
	if _, err := copies[0].Subscribe("who", func(m *nats.Msg) { _ = m.Respond([]byte("me")) }); err != nil {
		t.Fatal(err)
	}
	w.until("a reply from the other server", func() error {
		_, err := copies[1].Request("who", nil, timeout)
		return err
	})
}
