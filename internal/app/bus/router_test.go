package bus_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testCluster connects several routers, and takes the place of the catalog.
type testCluster struct {
	routers []*bus.Router
	// tunnels holds the address at which each server accepts tunnels.
	tunnels map[string]string

	mu sync.Mutex
	// brokerServer runs the brokers of all projects. It refuses the tunnels of the account that is named by refused.
	brokerServer, refused string
	changed               chan struct{}
}

// newCluster starts servers named s0, s1 and so on. The brokers are on the last server.
func newCluster(t *testing.T, servers int, run bus.BrokerFunc) *testCluster {
	t.Helper()
	c := &testCluster{tunnels: map[string]string{}, changed: make(chan struct{})}
	for i := range servers {
		c.brokerServer = fmt.Sprint("s", i)
		r := bus.NewRouter(bus.RouterOptions{
			ServerID: c.brokerServer, Locate: c.locate, RunBroker: run, Log: slog.New(slog.DiscardHandler),
			Dial: func(_ context.Context, serverID string) (net.Conn, error) {
				return net.Dial("tcp", c.tunnels[serverID])
			},
		})
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		c.routers, c.tunnels[c.brokerServer] = append(c.routers, r), ln.Addr().String()
		var serving sync.WaitGroup
		t.Cleanup(func() { _ = ln.Close(); serving.Wait(); r.Close() })
		serving.Go(func() {
			for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
				serving.Go(func() { _ = r.ServeTunnel(t.Context(), conn, c.authorize) })
			}
		})
	}
	return c
}

// routers returns the routers of a new cluster.
func routers(t *testing.T, servers int) []*bus.Router {
	t.Helper()
	return newCluster(t, servers, bus.ServeBroker).routers
}

func (c *testCluster) locate(string) (string, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.brokerServer, c.changed
}

func (c *testCluster) authorize(_ context.Context, client bus.Client) (bool, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return client.Account != c.refused, c.changed
}

// set changes one of the cluster's fields.
func (c *testCluster) set(field *string, value string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.changed)
	*field, c.changed = value, make(chan struct{})
}

// serve serves one instance of an app and returns its socket path.
func serve(t *testing.T, b *bus.Router, app string) string {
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

// awaitReply retries a request until it gets a reply, because the responder may still be connecting.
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
	all := routers(t, 3)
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
	late := connect(t, serve(t, all[2], "p"))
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
	socket := serve(t, routers(t, 1)[0], "p")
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

// TestBrokerMoves checks that clients and buses follow a broker to another server, also if they were on the broker's own server.
func TestBrokerMoves(t *testing.T) {
	c := newCluster(t, 3, bus.ServeBroker)
	startBus(t, c.routers[1], bus.DefaultName, t.TempDir(), staticAccounts("p"))
	responder := connect(t, serve(t, c.routers[2], "p"), nats.ReconnectWait(time.Millisecond))
	if _, err := responder.Subscribe("who", func(m *nats.Msg) { _ = m.Respond(nil) }); err != nil {
		t.Fatal(err)
	}
	for _, serverID := range []string{"s2", "s1", "s0"} {
		c.set(&c.brokerServer, serverID)
		late := connect(t, serve(t, c.routers[0], "p"))
		awaitReply(t, late, "who")
		awaitReply(t, late, "$JS.API.INFO")
	}
}

// TestBrokerFails checks that the failure of one project's broker affects no other project, and that it restarts.
func TestBrokerFails(t *testing.T) {
	crash := make(chan context.CancelFunc, 3)
	router := newCluster(t, 1, func(ctx context.Context, control *os.File, log *slog.Logger) error {
		ctx, cancel := context.WithCancel(ctx)
		crash <- cancel
		return bus.ServeBroker(ctx, control, log)
	}).routers[0]
	failing := connect(t, serve(t, router, "a/web"), nats.ReconnectWait(100*time.Millisecond))
	other := connect(t, serve(t, router, "b/web"), nats.NoReconnect())
	reconnected := make(chan struct{})
	failing.SetReconnectHandler(func(*nats.Conn) { close(reconnected) })
	(<-crash)()
	select {
	case <-reconnected:
	case <-time.After(time.Minute):
		t.Error("the broker did not restart")
	}
	if err := other.Flush(); err != nil {
		t.Errorf("the client of another project: %v", err)
	}
}

// TestHalfClose checks that a client such as netcat, which closes its output first, loses no messages.
func TestHalfClose(t *testing.T) {
	const messages = 5000
	all := routers(t, 2)
	subscriber := dialRaw(t, serve(t, all[1], "p"))
	subscriber.exchange("CONNECT {}\r\nSUB a 1\r\n")
	publisher := dialRaw(t, serve(t, all[0], "p"))
	_, _ = io.WriteString(publisher, "CONNECT {}\r\n"+strings.Repeat("PUB a 0\r\n\r\n", messages))
	_ = publisher.Conn.(*net.UnixConn).CloseWrite()
	_, _ = io.ReadAll(publisher)
	for received := 0; received < messages; {
		output, open := subscriber.exchange("")
		if received += strings.Count(output, "MSG a"); !open {
			t.Fatalf("received %d of %d messages", received, messages)
		}
	}
}
