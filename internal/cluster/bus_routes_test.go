package cluster

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/app/bus"
)

// openRoute opens a NATS route from the server "from" to the NATS mesh port of the server "to". It
// authenticates with the first server's certificate, as nats-server does. It returns once the peer
// has answered a PING.
func openRoute(from, to *testServer) (net.Conn, error) {
	raw, err := net.Dial("tcp", net.JoinHostPort(to.options.Address, strconv.Itoa(bus.Port)))
	if err != nil {
		return nil, err
	}
	from.w.t.Cleanup(func() { _ = raw.Close() })
	_ = raw.SetDeadline(time.Now().Add(30 * time.Second)) // expires before the server would close an idle route
	conn := tls.Client(raw, from.member.ClientTLS(""))
	const hello = `CONNECT {"name":%[1]q,"cluster":"c"}` + "\r\n" + `INFO {"server_id":%[1]q,"server_name":%[1]q,"cluster":"c"}` + "\r\nPING\r\n"
	if _, err := fmt.Fprintf(conn, hello, from.member.ID()); err != nil {
		return nil, err
	}
	for input := bufio.NewReader(conn); ; {
		if line, err := input.ReadString('\n'); err != nil || line == "PONG\r\n" {
			return conn, err
		}
	}
}

// A NATS route carries the messages of every account, so only trusted servers may open one.
func TestMeshRoutesNeedTrust(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	voter, peer := w.first(), w.join()
	confined := w.joinConfined(voter)
	var revoked atomic.Bool
	mesh := bus.NewMesh(bus.MeshOptions{
		ServerID: voter.member.ID(), ClusterID: "c", Address: voter.options.Address, TLS: voter.member.PeerTLS, Log: voter.options.Log,
		AppEtcd: func(ctx context.Context) (*clientv3.Client, error) {
			return voter.member.Membership.AppClient(ctx, voter.view)
		},
		AllowPeer: func(tls.ConnectionState) error {
			if revoked.Load() {
				return errors.New("removed")
			}
			return nil
		},
	})
	t.Cleanup(mesh.Close)
	socket := filepath.Join(t.TempDir(), bus.SocketName)
	ln, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = mesh.Serve(t.Context(), ln, bus.Client{InstanceID: "c", Account: "p"}) })
	t.Cleanup(serving.Wait)
	client, err := nats.Connect("nats://argon", nats.SetCustomDialer(unixDialer(socket)), nats.Timeout(timeout), nats.NoReconnect())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	if _, err := openRoute(confined, voter); err == nil {
		t.Error("a confined server opened a route")
	}
	route, err := openRoute(peer, voter)
	if err != nil {
		t.Fatalf("route of a trusted server: %v", err)
	}
	revoked.Store(true)
	if err := mesh.Revalidate(); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, route); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the route of a removed server stayed open")
	}
	if _, err := openRoute(peer, voter); err == nil {
		t.Error("a removed server opened a route")
	}
	revoked.Store(false)
	if _, err := openRoute(peer, voter); err != nil {
		t.Errorf("route of a trusted server after a revocation: %v", err)
	}
	if err := client.Flush(); err != nil {
		t.Errorf("the revocation disconnected a container: %v", err)
	}
}
