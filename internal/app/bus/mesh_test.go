package bus_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// meshes returns one Mesh, a server's NATS node, for each of n servers in one cluster.
func meshes(t *testing.T, n int) []*bus.Mesh {
	t.Helper()
	etcd := catalogtest.Start(t)
	prefix := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(250), rand.IntN(256))
	var all []*bus.Mesh
	for i := range n {
		b := bus.NewMesh(bus.MeshOptions{
			ServerID: fmt.Sprint("s", i), ClusterID: "c", Address: fmt.Sprint(prefix, i+1),
			TLS:     func() *tls.Config { return nil },
			AppEtcd: func(context.Context) (*clientv3.Client, error) { return etcd, nil },
			Log:     slog.New(slog.DiscardHandler),
		})
		t.Cleanup(b.Close)
		all = append(all, b)
	}
	return all
}

// serve serves one instance of an app and returns its socket path.
func serve(t *testing.T, b *bus.Mesh, app string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), bus.SocketName)
	ln, err := new(net.ListenConfig).Listen(t.Context(), "unix", path)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- b.Serve(ctx, ln, bus.Client{InstanceID: catalog.NewID(), Account: app}) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return path
}

type unixDialer string

func (d unixDialer) Dial(string, string) (net.Conn, error) { return net.Dial("unix", string(d)) }

// connect returns a stock NATS client connected to socket.
func connect(t *testing.T, socket string, options ...nats.Option) *nats.Conn {
	t.Helper()
	c, err := nats.Connect("nats://argon", append(options, nats.SetCustomDialer(unixDialer(socket)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// awaitReply retries a request until it gets a reply, because servers take a moment to discover
// each other.
func awaitReply(t *testing.T, c *nats.Conn, subject string) string {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		if m, err := c.Request(subject, nil, time.Second); err == nil {
			return string(m.Data)
		}
	}
	t.Fatal("timed out waiting for a reply")
	return ""
}

// TestMessages checks that instances on different servers receive each other's messages regardless
// of subscription order, and that other apps do not.
func TestMessages(t *testing.T) {
	all := meshes(t, 3)
	a, b := connect(t, serve(t, all[0], "p")), connect(t, serve(t, all[1], "p"))
	stranger := connect(t, serve(t, all[1], "q"), nats.UserInfo("p", "guessed"))
	heard := make(chan *nats.Msg, 100)
	everything, err := stranger.ChanSubscribe(">", heard)
	if err != nil {
		t.Fatal(err)
	}
	answer := func(c *nats.Conn, subject, name string) {
		t.Helper()
		if _, err := c.Subscribe(subject, func(m *nats.Msg) { _ = m.Respond([]byte(name)) }); err != nil {
			t.Fatal(err)
		}
		if err := c.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	answer(a, "who.a", "a")
	answer(b, "who.b", "b")
	if got := awaitReply(t, a, "who.b") + awaitReply(t, b, "who.a"); got != "ba" {
		t.Errorf("%q", got)
	}
	late := connect(t, serve(t, all[2], "p")) // joins a mesh that already knows the app
	answer(late, "who.late", "late")
	if got := awaitReply(t, late, "who.a") + awaitReply(t, a, "who.late"); got != "alate" {
		t.Errorf("%q", got)
	}
	if err := stranger.Flush(); err != nil {
		t.Fatal(err)
	}
	select {
	case m := <-heard:
		t.Errorf("another app received a message on %s", m.Subject)
	case <-time.After(200 * time.Millisecond):
	}
	if err := everything.Unsubscribe(); err != nil {
		t.Fatal(err)
	}
	if _, err := stranger.Request("who.a", nil, time.Minute); !errors.Is(err, nats.ErrNoResponders) {
		t.Errorf("request from another app: got %v, want ErrNoResponders", err)
	}
}

// TestRejectsInvalidHandshake checks that a client that does not speak NATS is disconnected.
func TestRejectsInvalidHandshake(t *testing.T) {
	socket := serve(t, meshes(t, 1)[0], "p")
	for _, said := range []string{"GET / HTTP/1.1\r\n\r\n", "CONNECT x\r\n", "CONNECT null\r\n", "PING\r\n", strings.Repeat("x", 40<<10)} {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		from := bufio.NewReader(conn)
		info, err := from.ReadString('\n')
		if err != nil || !strings.HasPrefix(info, "INFO ") || strings.Contains(info, "connect_urls") {
			t.Errorf("unexpected greeting %q, err = %v", info, err)
		}
		_, _ = io.WriteString(conn, said)
		if rest, _ := io.ReadAll(from); strings.Contains(string(rest), "PONG") {
			t.Errorf("invalid handshake %.20q got response %q", said, rest)
		}
		_ = conn.Close()
	}
}
