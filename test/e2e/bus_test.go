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

// Programs put messages into a stream while the server dies on which the bus runs, and then the
// daemon on the next one. All that was acknowledged is there, and a program that shares it gets it;
// one that does not sees no stream.
func TestBus(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "bus", "create", "--size", "1GiB")
	c.Argon(s, "app", "run", "shop", harness.Program(t), "--instances", "all", "--allow-messaging", "billing")
	c.Argon(s, "app", "run", "billing", "--image", "shop", "--instances", "all", "--messaging-group", "shop")
	c.Argon(s, "app", "run", "stranger", "--image", "shop", "--instances", "all")
	v, err := c.ProgramView(s, bus.Standard)
	must(t, err)
	home := c.ByName(v.GetInstances()[0].GetServerName())
	other := c.Other(home.Name)
	shop, billing, stranger := jetStreamOf(t, c, other, "shop"), jetStreamOf(t, c, other, "billing"), jetStreamOf(t, c, other, "stranger")

	_, err = shop.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	must(t, err)
	if _, err := stranger.Stream(t.Context(), "ORDERS"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("another program looks for the stream: %v", err)
	}
	consumer, err := billing.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "billing", AckWait: 5 * time.Second})
	must(t, err)
	var mu sync.Mutex
	heard := map[string]bool{}
	hearing, err := consumer.Consume(func(m jetstream.Msg) {
		mu.Lock()
		defer mu.Unlock()
		heard[string(m.Data())] = true
		_ = m.Ack() // else it comes again
	}, jetstream.PullExpiry(5*time.Second), jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) { t.Log("while it listens:", err) }))
	must(t, err)
	defer hearing.Stop()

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
	t.Logf("no order was acknowledged for %v", time.Since(began).Round(time.Millisecond))
	publish(200)
	v, err = c.ProgramView(other, bus.Standard)
	must(t, err)
	must(t, c.ByName(v.GetInstances()[0].GetServerName()).Kill(t.Context(), devcluster.Daemon))
	publish(50)
	c.Eventually("all orders that were acknowledged are heard", func() bool {
		mu.Lock()
		defer mu.Unlock()
		for n := range next {
			if !heard[strconv.Itoa(n)] {
				return false
			}
		}
		return true
	})
}

// jetStreamOf is a client by the socket that a program's copy on a server has.
func jetStreamOf(t *testing.T, c *harness.Cluster, s *devcluster.Server, app string) jetstream.JetStream {
	t.Helper()
	v, err := c.ProgramView(c.S(1), app)
	must(t, err)
	for _, m := range v.GetInstances() {
		if m.GetServerName() != s.Name {
			continue
		}
		socket := harness.CopySocket(s, m.GetMachine().GetMeta().GetId(), bus.SocketName)
		conn, err := nats.Connect("nats://argon", nats.SetCustomDialer(socketDialer(socket)), nats.MaxReconnects(-1))
		must(t, err)
		t.Cleanup(conn.Close)
		js, err := jetstream.New(conn)
		must(t, err)
		return js
	}
	t.Fatalf("program %s does not run on %s", app, s.Name)
	return nil
}

// socketDialer has a client of NATS use a socket, whatever address it was given.
type socketDialer string

func (d socketDialer) Dial(string, string) (net.Conn, error) { return net.Dial("unix", string(d)) }
