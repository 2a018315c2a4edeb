package bus_test

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/argon-cluster/argon/internal/app/bus"
)

// rawClient speaks the NATS protocol without a client library.
type rawClient struct {
	net.Conn
	input *bufio.Reader
}

func newRawClient(t *testing.T, conn net.Conn) rawClient {
	t.Helper()
	t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	return rawClient{conn, bufio.NewReader(conn)}
}

func dialRaw(t *testing.T, socket string) rawClient {
	t.Helper()
	conn, err := net.Dial("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	return newRawClient(t, conn)
}

// exchange sends text and a PING. It returns the output up to the PONG, and whether the PONG came.
func (c rawClient) exchange(text string) (output string, open bool) {
	_, _ = io.WriteString(c, text+"PING\r\n") // the read below detects a closed connection
	for {
		line, err := c.input.ReadString('\n')
		if output += line; err != nil || line == "PONG\r\n" {
			return output, err == nil
		}
	}
}

// accountKey computes the public name of an account, as an attacker can.
func accountKey(t *testing.T, account string) string {
	t.Helper()
	seed := sha256.Sum256([]byte(account))
	pair, err := nkeys.FromRawSeed(nkeys.PrefixByteAccount, seed[:])
	if err != nil {
		t.Fatal(err)
	}
	key, err := pair.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func TestCannotSwitchAccount(t *testing.T) {
	all := routers(t, 2)
	victim, key := connect(t, serve(t, all[1], "victim")), accountKey(t, "victim")
	sockets := map[string]string{"local": serve(t, all[1], "attacker"), "tunnel": serve(t, all[0], "attacker")}
	for path, socket := range sockets {
		for name, handshake := range map[string]string{
			"user":           `CONNECT {"user":"KEY"}`,
			"upper case":     `CONNECT {"USER":"KEY"}`,
			"folded letter":  `CONNECT {"uſer":"KEY"}`,
			"second CONNECT": "CONNECT {}\r\n" + `CONNECT {"user":"KEY"}`,
			"account field":  "CONNECT {}\r\n" + `CONNECT {"account":"KEY"}`,
		} {
			t.Run(path+"/"+name, func(t *testing.T) {
				attacker := dialRaw(t, socket)
				attacker.exchange(strings.ReplaceAll(handshake, "KEY", key) + "\r\nSUB > 1\r\n")
				if err := victim.Publish("x", []byte("canary")); err != nil {
					t.Fatal(err)
				}
				if err := victim.Flush(); err != nil {
					t.Fatal(err)
				}
				if output, _ := attacker.exchange(""); strings.Contains(output, "canary") {
					t.Errorf("received another account's message: %q", output)
				}
			})
		}
	}
}

// The nats-server accepts control characters in subjects, and would copy them to the link of a bus.
func TestClientOperationsAreChecked(t *testing.T) {
	router := routers(t, 1)[0]
	large := strings.Repeat("\r\n"+strings.Repeat("?", 2998), 100)
	for name, tc := range map[string]struct{ input, want string }{
		"ordinary":            {"PUB a r 3\r\n\r\n?\r\n", "MSG a 1 r 3\r\n\r\n?\r\n"},
		"relaxed syntax":      {"pub\ta  1 \n?\r\nunsub 1\n", "MSG a 1 1\r\n?\r\n"},
		"large with a header": {"HPUB a 2 300000\r\n" + large + "\r\n", "HMSG a 1 2 300000\r\n" + large},
		"CR as the reply":     {"PUB a \r 0\r\n\r\n", "-ERR"},
		"CR in the reply":     {"HPUB a b\rc 0 0\r\n\r\n", "-ERR"},
		"LF in the subject":   {"PUB \na 0\r\n\r\n", "-ERR"},
		"Unicode space":       {"SUB \u00a0 2\r\n", "-ERR"},
		"Unicode letter":      {"SUB é 2\r\nPUB é 0\r\n\r\n", "MSG é 2 0"},
		"second CONNECT":      {"CONNECT {}\r\n", "-ERR"},
		"endless line":        {"PUB " + strings.Repeat("a", 1<<16), "-ERR"},
	} {
		t.Run(name, func(t *testing.T) {
			output, open := dialRaw(t, serve(t, router, name)).exchange(`CONNECT {"verbose":false,"headers":true}` + "\r\nSUB a 1\r\n" + tc.input)
			if !strings.Contains(output, tc.want) || open != (tc.want != "-ERR") {
				t.Errorf("open = %t, output %.1000q", open, output)
			}
		})
	}
}

func TestTunnelNeedsAuthorization(t *testing.T) {
	c := newCluster(t, 2, bus.ServeBroker)
	socket := serve(t, c.routers[0], "p")
	client := dialRaw(t, socket)
	if output, open := client.exchange("CONNECT {}\r\n"); !open {
		t.Fatalf("the tunnel was refused: %q", output)
	}
	c.set(&c.refused, "p")
	if _, err := io.ReadAll(client); err != nil {
		t.Errorf("the tunnel stayed open after it lost its authorization: %v", err)
	}
	if output, open := dialRaw(t, socket).exchange("CONNECT {}\r\n"); open {
		t.Errorf("served a tunnel without authorization: %q", output)
	}
}

func TestContainerLimits(t *testing.T) {
	started := make(chan *server.Server, 1)
	router := newCluster(t, 1, bus.ObservedBroker(started)).routers[0]
	const hello = `CONNECT {"verbose":false}` + "\r\n"
	t.Run("connections", func(t *testing.T) {
		socket := serve(t, router, "p")
		for i := range bus.MaxConnections + 1 {
			if output, open := dialRaw(t, socket).exchange(hello); open != (i < bus.MaxConnections) {
				t.Fatalf("connection %d: open = %v, output %q", i+1, open, output)
			}
		}
	})
	t.Run("subscriptions", func(t *testing.T) {
		socket := serve(t, router, "p")
		subscribe := func(c rawClient, from, to int) bool {
			var text strings.Builder
			for i := from; i < to; i++ {
				fmt.Fprintf(&text, "SUB some.long.enough.subject.%d %d\r\n", i, i)
			}
			_, open := c.exchange(text.String())
			return open
		}
		first, second := dialRaw(t, socket), dialRaw(t, socket)
		first.exchange(hello)
		second.exchange(hello)
		if !subscribe(first, 0, bus.MaxSubscriptions) {
			t.Fatal("disconnected within the limit")
		}
		if subscribe(second, 0, bus.MaxSubscriptions) {
			t.Error("a second connection doubled the limit")
		}
	})
	t.Run("closed connections", func(t *testing.T) { // Those of the tests above have been closed by now.
		broker := <-started
		for deadline := time.Now().Add(time.Minute); broker.NumClients() > 0 && time.Now().Before(deadline); {
			time.Sleep(10 * time.Millisecond)
		}
		if closed, _ := broker.Connz(&server.ConnzOptions{State: server.ConnClosed}); len(closed.Conns) > 1 {
			t.Errorf("the subscriptions of %d closed connections are kept", len(closed.Conns))
		}
	})
	t.Run("subject depth", func(t *testing.T) {
		if output, _ := dialRaw(t, serve(t, router, "p")).exchange(hello + "SUB a" + strings.Repeat(".a", 100) + " 1\r\n"); !strings.Contains(output, "-ERR") {
			t.Errorf("accepted a subject with 101 tokens: %q", output)
		}
	})
	t.Run("unread data", func(t *testing.T) {
		socket := serve(t, router, "p")
		idle := dialRaw(t, socket)
		idle.exchange(hello + "SUB x 1\r\n")
		publisher := connect(t, socket)
		for range 16 {
			if err := publisher.Publish("x", make([]byte, 1<<20)); err != nil {
				t.Fatal(err)
			}
		}
		if err := publisher.FlushTimeout(time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, open := idle.exchange(""); open {
			t.Error("the server buffered 16 MiB for a client that did not read")
		}
	})
}

// logLines is a log destination that drops the lines that do not fit into the channel.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	select {
	case l <- string(line):
	default:
	}
	return len(line), nil
}

// The nats-server copies the deliver subject from the response of a mirror's upstream into a subscription.
func TestUpstreamCannotReachTheBroker(t *testing.T) {
	router, log := routers(t, 1)[0], make(logLines, 100)
	startBus(t, router, bus.DefaultName, t.TempDir(), staticAccounts("p"), func(o *bus.Options) { o.Log = slog.New(slog.NewTextHandler(log, nil)) })
	c := connect(t, serve(t, router, "p"))
	response := []byte(`{"name":"c","config":{"deliver_subject":"d\r\nCONNECT {\"cluster\":\"x\"}"}}`)
	if _, err := c.Subscribe("$JS.fake.API.>", func(m *nats.Msg) { _ = m.Respond(response) }); err != nil {
		t.Fatal(err)
	}
	awaitReply(t, c, "$JS.API.INFO")
	mirror := `{"name":"M","mirror":{"name":"S","external":{"api":"$JS.fake.API"}}}`
	if err := c.PublishRequest("$JS.API.STREAM.CREATE.M", "ignored", []byte(mirror)); err != nil {
		t.Fatal(err)
	}
	for timeout := time.After(time.Minute); ; {
		select {
		case line := <-log:
			if strings.Contains(line, "manipulated the NATS protocol") {
				return
			}
		case <-timeout:
			t.Fatal("the bus did not stop the second CONNECT")
		}
	}
}

func TestBusLinksOnlyItsProject(t *testing.T) {
	router := routers(t, 1)[0]
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), bus.LinkName))
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	serving.Go(func() { _ = router.ServeLinks(t.Context(), ln, "shop") })
	for account, want := range map[string]bool{"shop/web": true, "bank/web": false, "web": false} {
		link := dialRaw(t, ln.Addr().String())
		fmt.Fprintf(link, `{"account":%q,"link":true}`+"\n", account)
		if greeting, err := link.input.ReadString('\n'); (err == nil) != want {
			t.Errorf("account %s: got %.20q, %v", account, greeting, err)
		}
	}
}
