package cluster

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/http2"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
)

// startMesh starts the server's nats-server. It does so by connecting a client.
func (s *testServer) startMesh() {
	t := s.w.t
	mesh := bus.NewMesh(bus.MeshOptions{
		ServerID: "mesh", ClusterID: "c", Address: s.options.Address, TLS: s.member.PeerTLS, Log: s.options.Log, Pending: s.member.Pending(),
		AppEtcd: func(ctx context.Context) (*clientv3.Client, error) { return s.member.Membership.AppClient(ctx, s.view) },
	})
	t.Cleanup(mesh.Close)
	socket := filepath.Join(t.TempDir(), bus.SocketName)
	ln, err := net.Listen("unix", socket)
	mustSucceed(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = mesh.Serve(t.Context(), ln, bus.Client{InstanceID: "c", Account: "p"}) })
	t.Cleanup(serving.Wait)
	client, err := nats.Connect("nats://argon", nats.SetCustomDialer(unixDialer(socket)), nats.Timeout(timeout), nats.NoReconnect())
	mustSucceed(t, err)
	client.Close()
}

func TestFloodOfUnauthenticatedConnections(t *testing.T) {
	t.Parallel()
	const capacity = 32
	pending := peerlimit.NewPending(capacity)
	voter := newTestCluster(t).server()
	voter.member.confinement.Pending = pending
	voter.create()
	voter.startMesh() // This also starts the app etcd.
	dial := func(port int) net.Conn {
		conn, err := net.Dial("tcp", net.JoinHostPort(voter.options.Address, strconv.Itoa(port)))
		mustSucceed(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		mustSucceed(t, conn.SetDeadline(time.Now().Add(timeout)))
		return conn
	}
	// track registers a pipe as an unauthenticated connection, and returns the other end of the
	// pipe.
	track := func() net.Conn {
		ours, theirs := net.Pipe()
		mustSucceed(t, ours.SetDeadline(time.Now().Add(timeout/4)))
		pending.Track(theirs)
		return ours
	}

	// Each of the following functions opens an authenticated connection to a port, and returns a
	// function that makes a round trip on that connection.
	grpcPort := func(port int) func() error {
		config := voter.member.ClientTLS("")
		config.NextProtos = []string{http2.NextProtoTLS}
		conn := tls.Client(dial(port), config)
		_, _ = io.WriteString(conn, http2.ClientPreface) // the round trip reports errors
		frames := http2.NewFramer(conn, conn)
		_ = frames.WriteSettings()
		return func() error {
			_ = frames.WritePing(false, [8]byte{})
			for {
				if f, err := frames.ReadFrame(); err != nil || f.Header().Type == http2.FramePing {
					return err
				}
			}
		}
	}
	peerPort := func(port int) func() error {
		conn := tls.Client(dial(port), voter.member.ClientTLS(""))
		input := bufio.NewReader(conn)
		return func() error {
			_, _ = io.WriteString(conn, "HEAD /version HTTP/1.1\r\nHost: etcd\r\n\r\n")
			return errorOf(http.ReadResponse(input, &http.Request{Method: http.MethodHead}))
		}
	}
	meshPort := func(int) func() error {
		conn, err := openRoute(voter, voter)
		mustSucceed(t, err)
		input := bufio.NewReader(conn)
		return func() error {
			_, _ = io.WriteString(conn, "PING\r\n")
			for {
				if line, err := input.ReadString('\n'); err != nil || line == "PONG\r\n" {
					return err
				}
			}
		}
	}
	for _, tt := range []struct {
		port, flood  int
		authenticate func(port int) func() error
	}{
		{voter.options.Ports.Etcd, capacity, grpcPort},
		{etcd.AppPort, capacity, grpcPort},
		{voter.options.Ports.Peer, capacity, peerPort},
		{etcd.AppPeerPort, capacity, peerPort},
		{bus.Port, capacity / 4, meshPort}, // a relayed connection counts four times
	} {
		oldest := track()
		for range tt.flood {
			dial(tt.port)
		}
		if _, err := oldest.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("port %d: the flood did not close the oldest connection: %v", tt.port, err)
		}
		roundTrip := tt.authenticate(tt.port)
		if err := roundTrip(); err != nil {
			t.Errorf("port %d: new peer during a flood: %v", tt.port, err)
		}
		for range capacity {
			track()
		}
		if err := roundTrip(); err != nil {
			t.Errorf("port %d: authenticated peer after a flood: %v", tt.port, err)
		}
	}
}
