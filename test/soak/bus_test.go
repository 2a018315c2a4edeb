package soak

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/argon-cluster/argon/internal/app/bus"
)

// publishInterval is the delay between two messages.
const publishInterval = 50 * time.Millisecond

// queueWorkload exercises a durable queue on the bus. It publishes and consumes messages through
// the test app's instances while servers fail. If the bus acknowledges a message but never delivers
// it, the message counts as lost.
type queueWorkload struct {
	k *kvWorkload

	mu           sync.Mutex
	acknowledged map[string]bool
	received     map[string]bool
}

func newQueueWorkload(k *kvWorkload) *queueWorkload {
	w := k.w
	w.Argon(w.S(1), "bus", "create", "--size", "256MiB", "--replicas", "3")
	p := &queueWorkload{k: k, acknowledged: map[string]bool{}, received: map[string]bool{}}
	js := p.connect(4)
	w.Eventually("the queue exists", func() bool {
		ctx, cancel := context.WithTimeout(w.T.Context(), requestTimeout)
		defer cancel()
		_, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "POST", Subjects: []string{"post"}, Retention: jetstream.WorkQueuePolicy})
		if err == nil {
			_, err = js.CreateOrUpdateConsumer(ctx, "POST", jetstream.ConsumerConfig{Durable: "reader", AckWait: 5 * time.Second})
		}
		return err == nil
	})
	return p
}

// connect returns a client that reaches the bus through an app instance on a random server.
func (p *queueWorkload) connect(seed uint64) jetstream.JetStream {
	w := p.k.w
	c, err := nats.Connect("nats://argon", nats.SetCustomDialer(&anyInstanceDialer{k: p.k, rng: rand.New(rand.NewPCG(w.seed, seed))}),
		nats.MaxReconnects(-1), nats.RetryOnFailedConnect(true), nats.ReconnectWait(200*time.Millisecond), nats.Timeout(requestTimeout),
		nats.PingInterval(2*time.Second), nats.MaxPingsOutstanding(1), // detect a paused server, which sends nothing
	)
	if err != nil {
		w.T.Fatal(err)
	}
	w.T.Cleanup(c.Close)
	js, err := jetstream.New(c)
	if err != nil {
		w.T.Fatal(err)
	}
	return js
}

// anyInstanceDialer dials the socket of an instance on a random server.
type anyInstanceDialer struct {
	k   *kvWorkload
	rng *rand.Rand
}

func (a *anyInstanceDialer) Dial(string, string) (net.Conn, error) {
	for _, i := range a.rng.Perm(servers) {
		s := a.k.w.Servers()[i]
		if at := a.k.socket(s, bus.SocketName); at != "" && !a.k.w.hasFault(s.Name) {
			return net.Dial("unix", at)
		}
	}
	return nil, errors.New("no instance of the test app is running")
}

// run publishes messages until ctx is done.
func (p *queueWorkload) run(ctx context.Context) {
	js := p.connect(5)
	for n := 0; sleep(ctx, publishInterval); n++ {
		message := strconv.Itoa(n)
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		if _, err := js.Publish(bounded, "post", []byte(message)); err == nil {
			p.note(p.acknowledged, message)
		}
		cancel()
	}
}

// read consumes messages until ctx is done.
func (p *queueWorkload) read(ctx context.Context) {
	js := p.connect(6)
	for ctx.Err() == nil {
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		reader, err := js.Consumer(bounded, "POST", "reader")
		cancel()
		for err == nil && ctx.Err() == nil {
			var m jetstream.Msg
			if m, err = reader.Next(jetstream.FetchMaxWait(time.Second)); errors.Is(err, nats.ErrTimeout) {
				err = nil // the queue is empty
			} else if err == nil {
				p.note(p.received, string(m.Data()))
				_ = m.Ack() // on failure the message is redelivered
			}
		}
		sleep(ctx, publishInterval)
	}
}

func (p *queueWorkload) note(in map[string]bool, message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	in[message] = true
}

// missing returns the number of messages that were acknowledged but not received, and one example.
func (p *queueWorkload) missing() (n int, one string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for message := range p.acknowledged {
		if !p.received[message] {
			n, one = n+1, message
		}
	}
	return n, one
}

// checkDelivery checks that all acknowledged messages are delivered after the faults and the
// publisher have stopped.
func (p *queueWorkload) checkDelivery() {
	ctx, stop := context.WithCancel(p.k.w.T.Context())
	var reading sync.WaitGroup
	reading.Go(func() { p.read(ctx) })
	defer reading.Wait()
	defer stop()
	const timeout = time.Minute
	deadline := time.Now().Add(timeout)
	for n, one := p.missing(); n > 0; n, one = p.missing() {
		if time.Now().After(deadline) {
			p.k.w.T.Errorf("LOST: %d messages, such as %s, were acknowledged by the bus but never delivered", n, one)
			break
		}
		sleep(ctx, 100*time.Millisecond)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.k.w.logf("queue: %d messages acknowledged, %d received", len(p.acknowledged), len(p.received)); len(p.acknowledged) == 0 {
		p.k.w.T.Error("the bus acknowledged no messages")
	}
}
