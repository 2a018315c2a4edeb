package cluster

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
)

func TestFloodOfUnauthenticatedConnections(t *testing.T) {
	t.Parallel()
	const capacity = 32
	pending := peerlimit.NewPending(capacity)
	voter := newTestCluster(t).server()
	voter.member.confinement.Pending = pending
	voter.create()
	mustSucceed(t, errorOf(voter.member.Membership.AppClient(t.Context(), voter.view))) // This starts the app etcd.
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
	for _, tt := range []struct {
		port         int
		authenticate func(port int) func() error
	}{
		{voter.options.Ports.Etcd, grpcPort},
		{etcd.AppPort, grpcPort},
		{voter.options.Ports.Peer, peerPort},
		{etcd.AppPeerPort, peerPort},
	} {
		oldest := track()
		for range capacity {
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
