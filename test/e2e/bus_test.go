package e2e_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/procfs"
	"google.golang.org/protobuf/encoding/protojson"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestBus publishes to a JetStream stream during two faults. First, the server that runs the bus is
// killed, and the bus fails over to another server. Then the daemon on that second server is
// killed. An app in the publisher's messaging group must receive every acknowledged message. An app
// outside the group must not see the stream.
func TestBus(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "bus", "create", "--size", "1GiB")
	c.Argon(s, "app", "run", "shop", harness.Program(t), "--instances", "all", "--allow-messaging", "billing")
	c.Argon(s, "app", "run", "billing", "--image", "shop", "--instances", "all", "--messaging-group", "shop")
	c.Argon(s, "app", "run", "stranger", "--image", "shop", "--instances", "all")
	v, err := c.View(s, bus.DefaultName)
	must(t, err)
	home := c.ByName(v.GetStatus().GetInstances()[0].GetStatus().GetServerName())
	other := c.Other(home.Name)
	shop, billing, stranger := jetStreamOf(t, c, other, "shop"), jetStreamOf(t, c, other, "billing"), jetStreamOf(t, c, other, "stranger")

	_, err = shop.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	must(t, err)
	if _, err := stranger.Stream(t.Context(), "ORDERS"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("stream lookup by an app outside the group: got %v, want ErrStreamNotFound", err)
	}
	consumer, err := billing.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "billing", AckWait: 5 * time.Second})
	must(t, err)
	var mu sync.Mutex
	received := map[string]bool{}
	subscription, err := consumer.Consume(func(m jetstream.Msg) {
		mu.Lock()
		defer mu.Unlock()
		received[string(m.Data())] = true
		_ = m.Ack() // a lost ack only causes a redelivery
	}, jetstream.PullExpiry(5*time.Second), jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) { t.Log("consume error:", err) }))
	must(t, err)
	defer subscription.Stop()

	next := 0
	publish := func(n int) {
		t.Helper()
		for end := next + n; next < end; next++ {
			c.Eventually("an order is acknowledged", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				_, err := shop.Publish(ctx, "orders.new", []byte(strconv.Itoa(next)))
				return err == nil
			})
		}
	}
	publish(200)
	must(t, home.Kill(t.Context()))
	began := time.Now()
	publish(1)
	t.Logf("publishing was unavailable for %v", time.Since(began).Round(time.Millisecond))
	publish(200)
	v, err = c.View(other, bus.DefaultName)
	must(t, err)
	must(t, c.ByName(v.GetStatus().GetInstances()[0].GetStatus().GetServerName()).Kill(t.Context(), devcluster.Daemon))
	publish(50)
	c.Eventually("all acknowledged orders are received", func() bool {
		mu.Lock()
		defer mu.Unlock()
		for n := range next {
			if !received[strconv.Itoa(n)] {
				return false
			}
		}
		return true
	})
}

// TestBroker checks that a project's broker is an isolated process, and that its clients recover when that process, its server's data
// network or its server fails.
func TestBroker(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, DataLink: true})
	c.Argon(c.S(1), "app", "run", "web", harness.Program(t), "--instances", "all")
	clients := map[string]*nats.Conn{}
	for _, s := range c.Servers() {
		clients[s.Name] = natsOf(t, c, s, "web")
		_, err := clients[s.Name].Subscribe(s.Name, func(m *nats.Msg) { _ = m.Respond(nil) })
		must(t, err)
	}
	awaitReplies := func() {
		t.Helper()
		for from, client := range clients {
			for to := range clients {
				c.Eventually(to+" answers "+from, func() bool {
					_, err := client.Request(to, nil, time.Second)
					return err == nil
				})
			}
		}
	}
	awaitReplies()
	_, pid := findBroker(t, c)
	run(t, "sh", "-ec", `cd /proc/$0; test -z "$(ls root/)"; grep -q '^Uid:.[1-9]' status; test "$(grep -c eth0 net/dev)" = 0
		grep -q 'Max data size *[0-9]' limits; test "$(cut -d' ' -f19 task/*/stat | sort -n | head -1)" -ge 5`, strconv.Itoa(pid))
	must(t, syscall.Kill(pid, syscall.SIGKILL))
	awaitReplies()

	host, _ := findBroker(t, c)
	must(t, host.CutDataLink(t.Context()))
	awaitReplies()

	host, _ = findBroker(t, c)
	must(t, host.Kill(t.Context()))
	delete(clients, host.Name)
	began := time.Now()
	awaitReplies()
	t.Logf("messaging was unavailable for %v", time.Since(began).Round(time.Millisecond))
}

// TestBusServesOneProject checks that a project's apps reach its own bus, and not that of another project.
func TestBusServesOneProject(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true})
	s := c.S(1)
	c.Argon(s, "app", "run", "stranger", harness.Program(t))
	c.Argon(s, "project", "create", "shop")
	c.Argon(s, "--project", "shop", "app", "run", "web", harness.Program(t))
	c.Argon(s, "--project", "shop", "bus", "create", "--size", "1GiB", "--replicas", "1")
	var web argonv1.App
	must(t, protojson.Unmarshal([]byte(c.Argon(s, "--project", "shop", "app", "show", "web", "-o", "json")), &web))
	member := dialNATS(t, s, web.GetStatus().GetInstances()[0].GetMeta().GetId())
	c.Eventually("the bus responds in its project", func() bool {
		_, err := member.Request("$JS.API.INFO", nil, time.Second)
		return err == nil
	})
	if _, err := natsOf(t, c, s, "stranger").Request("$JS.API.INFO", nil, time.Minute); !errors.Is(err, nats.ErrNoResponders) {
		t.Errorf("request from another project: got %v, want ErrNoResponders", err)
	}
}

// findBroker returns the server and the process ID of a cluster's only broker.
func findBroker(t *testing.T, c *harness.Cluster) (host *devcluster.Server, pid int) {
	t.Helper()
	processes, err := procfs.AllProcs()
	must(t, err)
	for _, s := range c.Servers() {
		daemons, err := s.PIDs(devcluster.Daemon)
		must(t, err)
		for _, p := range processes {
			args, _ := p.CmdLine() // The process may have exited.
			if stat, _ := p.Stat(); slices.Contains(daemons, stat.PPID) && slices.Contains(args, bus.BrokerCommand) {
				return s, p.PID
			}
		}
	}
	t.Fatal("no server runs a broker")
	return nil, 0
}

// natsOf returns a client that uses the NATS socket of the app's instance on server s.
func natsOf(t *testing.T, c *harness.Cluster, s *devcluster.Server, app string) *nats.Conn {
	t.Helper()
	v, err := c.View(c.S(1), app)
	must(t, err)
	for _, m := range v.GetStatus().GetInstances() {
		if m.GetStatus().GetServerName() == s.Name {
			return dialNATS(t, s, m.GetMeta().GetId())
		}
	}
	t.Fatalf("app %s has no instance on %s", app, s.Name)
	return nil
}

func dialNATS(t *testing.T, s *devcluster.Server, instanceID string) *nats.Conn {
	t.Helper()
	socket := harness.InstanceSocket(s, instanceID, bus.SocketName)
	conn, err := nats.Connect("nats://argon", nats.SetCustomDialer(socketDialer(socket)), nats.MaxReconnects(-1))
	must(t, err)
	t.Cleanup(conn.Close)
	return conn
}

// jetStreamOf is like natsOf for JetStream. It returns once the bus has linked the app's account.
func jetStreamOf(t *testing.T, c *harness.Cluster, s *devcluster.Server, app string) jetstream.JetStream {
	t.Helper()
	js, err := jetstream.New(natsOf(t, c, s, app))
	must(t, err)
	c.Eventually("the bus responds to "+app+" on "+s.Name, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := js.AccountInfo(ctx)
		return err == nil
	})
	return js
}

// socketDialer connects a NATS client to a Unix socket, ignoring the requested address.
type socketDialer string

func (d socketDialer) Dial(string, string) (net.Conn, error) { return net.Dial("unix", string(d)) }
