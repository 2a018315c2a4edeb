package e2e_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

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

// jetStreamOf returns a JetStream client that uses the bus socket of the app's instance on server
// s. It returns once the bus responds.
func jetStreamOf(t *testing.T, c *harness.Cluster, s *devcluster.Server, app string) jetstream.JetStream {
	t.Helper()
	v, err := c.View(c.S(1), app)
	must(t, err)
	for _, m := range v.GetStatus().GetInstances() {
		if m.GetStatus().GetServerName() != s.Name {
			continue
		}
		socket := harness.InstanceSocket(s, m.GetMeta().GetId(), bus.SocketName)
		conn, err := nats.Connect("nats://argon", nats.SetCustomDialer(socketDialer(socket)), nats.MaxReconnects(-1))
		must(t, err)
		t.Cleanup(conn.Close)
		js, err := jetstream.New(conn)
		must(t, err)
		// A server joins the mesh when its first client connects. Requests have no responder until
		// the server has a route to the bus.
		c.Eventually("the bus responds to "+app+" on "+s.Name, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := js.AccountInfo(ctx)
			return err == nil
		})
		return js
	}
	t.Fatalf("app %s has no instance on %s", app, s.Name)
	return nil
}

// socketDialer connects a NATS client to a Unix socket, ignoring the requested address.
type socketDialer string

func (d socketDialer) Dial(string, string) (net.Conn, error) { return net.Dial("unix", string(d)) }
