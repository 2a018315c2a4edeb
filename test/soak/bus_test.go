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

// postPause is between two messages.
const postPause = 50 * time.Millisecond

// post is a durable queue on a bus. Copies of the keeper put messages into it and take them out while
// servers fail. What the bus has acknowledged is taken out at some time, or it was lost.
type post struct {
	k *keeper

	mu           sync.Mutex
	acknowledged map[string]bool
	heard        map[string]bool
}

func newPost(k *keeper) *post {
	w := k.w
	w.Argon(w.S(1), "bus", "create", "--size", "256MiB", "--replicas", "3")
	p := &post{k: k, acknowledged: map[string]bool{}, heard: map[string]bool{}}
	js := p.connect(4)
	w.Eventually("the queue is there", func() bool {
		ctx, cancel := context.WithTimeout(w.T.Context(), answerWithin)
		defer cancel()
		_, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "POST", Subjects: []string{"post"}, Retention: jetstream.WorkQueuePolicy})
		if err == nil {
			_, err = js.CreateOrUpdateConsumer(ctx, "POST", jetstream.ConsumerConfig{Durable: "reader", AckWait: 5 * time.Second})
		}
		return err == nil
	})
	return p
}

// connect makes a client that reaches the bus by any server's copy that it finds.
func (p *post) connect(seed uint64) jetstream.JetStream {
	w := p.k.w
	c, err := nats.Connect("nats://argon", nats.SetCustomDialer(&anyCopy{k: p.k, rng: rand.New(rand.NewPCG(w.seed, seed))}),
		nats.MaxReconnects(-1), nats.RetryOnFailedConnect(true), nats.ReconnectWait(200*time.Millisecond), nats.Timeout(answerWithin),
		nats.PingInterval(2*time.Second), nats.MaxPingsOutstanding(1), // a server that stands still says nothing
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

// anyCopy dials the socket of a copy, on one server or another.
type anyCopy struct {
	k   *keeper
	rng *rand.Rand
}

func (a *anyCopy) Dial(string, string) (net.Conn, error) {
	for _, i := range a.rng.Perm(servers) {
		s := a.k.w.Servers()[i]
		if at := a.k.socket(s, bus.SocketName); at != "" && !a.k.w.isStruck(s.Name) {
			return net.Dial("unix", at)
		}
	}
	return nil, errors.New("no copy of the keeper runs")
}

// run puts messages into the queue until ctx ends.
func (p *post) run(ctx context.Context) {
	js := p.connect(5)
	for n := 0; sleep(ctx, postPause); n++ {
		message := strconv.Itoa(n)
		bounded, cancel := context.WithTimeout(ctx, answerWithin)
		if _, err := js.Publish(bounded, "post", []byte(message)); err == nil {
			p.note(p.acknowledged, message)
		}
		cancel()
	}
}

// read takes messages out of the queue until ctx ends.
func (p *post) read(ctx context.Context) {
	js := p.connect(6)
	for ctx.Err() == nil {
		bounded, cancel := context.WithTimeout(ctx, answerWithin)
		reader, err := js.Consumer(bounded, "POST", "reader")
		cancel()
		for err == nil && ctx.Err() == nil {
			var m jetstream.Msg
			if m, err = reader.Next(jetstream.FetchMaxWait(time.Second)); errors.Is(err, nats.ErrTimeout) {
				err = nil // there is none
			} else if err == nil {
				p.note(p.heard, string(m.Data()))
				_ = m.Ack() // else it comes again
			}
		}
		sleep(ctx, postPause)
	}
}

func (p *post) note(in map[string]bool, message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	in[message] = true
}

// missing is how many messages were acknowledged and not heard, and one of them.
func (p *post) missing() (n int, one string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for message := range p.acknowledged {
		if !p.heard[message] {
			n, one = n+1, message
		}
	}
	return n, one
}

// arrives demands that all messages come out, now that nothing is wrong and none are put in.
func (p *post) arrives() {
	ctx, stop := context.WithCancel(p.k.w.T.Context())
	var reading sync.WaitGroup
	reading.Go(func() { p.read(ctx) })
	defer reading.Wait()
	defer stop()
	const timeout = time.Minute
	deadline := time.Now().Add(timeout)
	for n, one := p.missing(); n > 0; n, one = p.missing() {
		if time.Now().After(deadline) {
			p.k.w.T.Errorf("LOST: %d messages, such as %s, were acknowledged by the bus, and never come out", n, one)
			break
		}
		sleep(ctx, 100*time.Millisecond)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.k.w.say("post: %d messages acknowledged, %d heard", len(p.acknowledged), len(p.heard)); len(p.acknowledged) == 0 {
		p.k.w.T.Error("the bus has never acknowledged a message")
	}
}
