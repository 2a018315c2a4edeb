package dns

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestOneWorkloadCannotHoldAllConnections(t *testing.T) {
	server, machine := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(server, networktest.End{Name: shop.Bridge(), Address: "10.7.0.1/24"}, machine, networktest.End{Name: "eth0", Address: "10.7.0.2/24"})
	machine.Do(networktest.End{Name: "eth0", Address: "10.7.0.3/24"}.Up)
	shop := shop
	shop.Subnets = shop.Subnets[:1]
	var s io.Closer
	server.Do(func() (err error) {
		s, err = Start(func() layout.Network { return shop }, noNetworks)
		return err
	})
	defer s.Close()
	// query leaves its connection open.
	query := func(source string) error {
		var conn net.Conn
		machine.Do(func() (err error) {
			conn, err = net.DialTCP("tcp", &net.TCPAddr{IP: net.ParseIP(source)}, &net.TCPAddr{IP: net.ParseIP("10.7.0.1"), Port: 53})
			return err
		})
		t.Cleanup(func() { _ = conn.Close() })
		_, _, err := (&dns.Client{Timeout: 20 * time.Second}).ExchangeWithConn(new(dns.Msg).SetQuestion("db.", dns.TypeA), &dns.Conn{Conn: conn})
		return err
	}
	held := 0
	for held < maxStreams && query("10.7.0.2") == nil {
		held++
	}
	if held < streamsPerWorkload || held == maxStreams {
		t.Fatalf("one workload holds %d connections, want %d", held, streamsPerWorkload)
	}
	if err := query("10.7.0.3"); err != nil {
		t.Errorf("query of another workload: %v", err)
	}
}

func TestLookupsAreSerialAndTheirQueueIsLimited(t *testing.T) {
	s := newService(nil)
	proceed, refused := make(chan struct{}), make(chan struct{}, queriesPerWorkload+1)
	var running atomic.Int32
	var queries sync.WaitGroup
	for range queriesPerWorkload + 1 {
		queries.Go(func() {
			_, accepted := s.lookUp("flood", func() *dns.Msg {
				defer running.Add(-1)
				if running.Add(1) > 1 {
					t.Error("two lookups run at once")
				}
				<-proceed
				return nil
			})
			if !accepted {
				refused <- struct{}{}
			}
		})
	}
	select {
	case <-refused:
	case <-time.After(time.Minute):
		t.Error("no query was refused")
	}
	close(proceed)
	queries.Wait()
}

func TestForwardingSlots(t *testing.T) {
	s := newService(func() layout.Network { return shop })
	take := func(source string) (n int) {
		for s.forwards.acquire(workloadAt(shop, &net.UDPAddr{IP: net.ParseIP(source)})) {
			n++
		}
		return n
	}
	for _, tc := range []struct {
		source string
		want   int
	}{
		{"10.7.0.2", forwardsPerWorkload},
		{"fd07::2", 0}, // the same workload
		{"fe80::2", forwardsPerWorkload},
		{"fe80::3", 0}, // unassigned addresses share one budget
		{"10.7.0.3", forwardsPerWorkload},
	} {
		if got := take(tc.source); got != tc.want {
			t.Errorf("%s got %d slots, want %d", tc.source, got, tc.want)
		}
	}
	s.forwards.release("web")
	if got := take("fd07::2"); got != 1 {
		t.Errorf("got %d slots after one was released", got)
	}
}

func TestSlotsLimitTheTotal(t *testing.T) {
	s := newSlots(2, 1)
	if !s.acquire("a") || !s.acquire("b") || s.acquire("c") {
		t.Error("want exactly two of three workloads to get a slot")
	}
}

// fullSocket is a socket whose send buffer is full until drained is closed.
type fullSocket struct {
	net.PacketConn
	drained chan struct{}
}

func (s fullSocket) WriteTo(b []byte, _ net.Addr) (int, error) {
	<-s.drained
	return len(b), nil
}

func TestRepliesDoNotAccumulateBehindAFullSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		drained := make(chan struct{})
		conn := limitDatagrams(fullSocket{drained: drained})
		var dropped atomic.Int32
		var replies sync.WaitGroup
		for range maxWaitingReplies + 10 {
			replies.Go(func() {
				if _, err := conn.WriteTo(nil, nil); errors.Is(err, errTooManyReplies) {
					dropped.Add(1)
				}
			})
		}
		synctest.Wait()
		if got := dropped.Load(); got != 10 {
			t.Errorf("%d replies were dropped, want 10", got)
		}
		close(drained)
		replies.Wait()
		if _, err := conn.WriteTo(nil, nil); err != nil {
			t.Errorf("reply after the socket was drained: %v", err)
		}
	})
}

// After an ordinary close, the kernel would keep the replies for minutes, and no limit would count them.
func TestUnreadRepliesDoNotOutliveTheirSlot(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	listener := streamListener{ln, newService(func() layout.Network { return shop })}
	for size, want := range map[int]error{100: nil, 64 << 20: syscall.ECONNRESET} {
		client, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		server, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_, _ = server.Write(make([]byte, size)) // The large write times out.
		_ = server.Close()
		if _, err := io.Copy(io.Discard, client); !errors.Is(err, want) {
			t.Errorf("after a reply of %d bytes: got %v, want %v", size, err, want)
		}
		_ = client.Close()
	}
}
