package network

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
)

// Datagrams reach a local or remote guest with their boundaries intact, and replies reach the right
// client. A TCP port with the same number is independent.
func TestUDPPort(t *testing.T) {
	for _, on := range []string{"a", "b"} {
		t.Run("guest on "+on, func(t *testing.T) {
			w := newTestCluster(t, func(o *Options) {
				o.Address = map[string]string{"a": "127.0.0.1", "b": "127.0.0.2"}[o.ServerID]
			})
			names := Target{MachineID: "M1", GuestPort: 53, UDP: true}
			w.guestUDP(names)
			w.guest(web)
			port := freeUDPPort(t)
			w.publish(Publication{Port: port, Target: names, ServerID: on}, Publication{Port: port, Target: web, ServerID: on})
			if got, err := roundTrip(t, w.dial(<-w.listenAddr("a", strconv.Itoa(int(port)))), "x"); err != nil || got != "X" {
				t.Errorf("TCP port: %q, %v", got, err)
			}
			var all sync.WaitGroup
			for _, size := range []int{0, 1, 1400, 40000} {
				all.Go(func() {
					if got := roundTripUDP(t, port, strings.Repeat("a", size)); got != strings.Repeat("A", size) {
						t.Errorf("sent %d bytes, got %d back: %.20q", size, len(got), got)
					}
				})
			}
			all.Wait()
		})
	}
}

// A busy DNS server sees a new client port for each query.
func TestNewFlowsDisplaceOldOnes(t *testing.T) {
	w := newTestCluster(t, func(o *Options) {
		o.Address, o.MaxConns = map[string]string{"a": "127.0.0.1", "b": "127.0.0.2"}[o.ServerID], 2
	})
	names, port := Target{MachineID: "M1", GuestPort: 53, UDP: true}, freeUDPPort(t)
	w.guestUDP(names)
	w.publish(Publication{Port: port, Target: names, ServerID: "a"})
	for range 10 {
		if got := roundTripUDP(t, port, "x"); got != "X" {
			t.Fatalf("got %q", got)
		}
	}
}

// flowSource is a published UDP socket that receives one datagram from each client, and is then closed.
type flowSource struct {
	net.PacketConn

	clients []string
}

func (s *flowSource) ReadFrom([]byte) (int, net.Addr, error) {
	if len(s.clients) == 0 {
		return 0, nil, net.ErrClosed
	}
	from := net.UDPAddrFromAddrPort(netip.MustParseAddrPort(s.clients[0]))
	s.clients = s.clients[1:]
	return 0, from, nil
}

func TestFlowsToUnsafeClientsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPorts(Options{Log: slog.New(slog.DiscardHandler), Dial: func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}})
		l := &listener{ports: p, pubs: []Publication{{ServerID: "b"}}}
		l.servePackets(t.Context(), &flowSource{clients: []string{
			"10.7.0.2:1", "[::ffff:10.7.0.3]:1", "10.8.0.2:1", "[::]:1", "[fe80::2%argonb1]:1", "192.0.2.2:7444",
		}})
		p.EndFlows([]netip.Prefix{netip.MustParsePrefix("10.7.0.0/24")})
		synctest.Wait()
		var left []any
		for end := range p.flowEnds.Range {
			left = append(left, end.(*flowEnd).address)
		}
		if fmt.Sprint(left) != "[10.8.0.2]" {
			t.Errorf("got the flows %v", left)
		}
		l.done.Wait()
	})
}

func TestFlowEndsWithItsBackendsSubnet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, ended := NewPorts(Options{}), false
		client, guest := net.Pipe()
		go func() {
			p.spliceFlow(t.Context(), packetsOf(client), backendConn{guest})
			ended = true
		}()
		synctest.Wait()
		p.EndFlows([]netip.Prefix{netip.MustParsePrefix("10.7.0.0/24")})
		if synctest.Wait(); !ended {
			t.Error("the flow has not ended")
		}
	})
}

// backendConn is a connection to a guest at 10.7.0.2.
type backendConn struct{ net.Conn }

func (backendConn) RemoteAddr() net.Addr { return &net.UDPAddr{IP: net.IPv4(10, 7, 0, 2)} }

// More ports must not give a project more flows.
func TestNewFlowsAreLimitedForEachProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, allowed := NewPorts(Options{}), map[string]int{}
		for _, project := range []string{"shop", "shop", "other"} {
			for l := (&listener{ports: p, pubs: []Publication{{Project: project}}}); l.allowFlow(); {
				allowed[project]++
			}
		}
		if allowed["shop"] != flowsPerSecond || allowed["other"] != flowsPerSecond {
			t.Errorf("got %v, want %d flows each", allowed, flowsPerSecond)
		}
	})
}

func TestFlowQueueIsLimited(t *testing.T) {
	for size, want := range map[int]int{1: flowQueueLen, flowQueueBytes / 4: 4, maxDatagram: 1} {
		flow := &flowConn{udpFlow: &udpFlow{queue: make(chan []byte, flowQueueLen)}, ctx: t.Context()}
		for range 2 { // Reading frees space again.
			for range 2 * flowQueueLen {
				flow.enqueue(make([]byte, size))
			}
			if len(flow.queue) != want {
				t.Errorf("%d datagrams of %d bytes are queued, want %d", len(flow.queue), size, want)
			}
			for len(flow.queue) > 0 {
				_, _ = flow.next()
			}
		}
	}
}

// roundTripUDP resends until it gets a reply, because the port may not be open yet.
func roundTripUDP(t *testing.T, port uint16, question string) string {
	conn, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(port)})
	if err != nil {
		t.Error(err)
		return ""
	}
	defer conn.Close()
	answer := make([]byte, maxDatagram)
	for t.Context().Err() == nil {
		if _, err := conn.Write([]byte(question)); err != nil {
			continue
		}
		if n, err := conn.Read(answer); err == nil {
			return string(answer[:n])
		}
	}
	return ""
}

// guestUDP serves a target that echoes each datagram in upper case.
func (w *testCluster) guestUDP(target Target) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	var done sync.WaitGroup
	w.t.Cleanup(func() { _ = conn.Close(); done.Wait() })
	w.mu.Lock()
	w.local[target] = conn.LocalAddr().String()
	w.mu.Unlock()
	done.Go(func() {
		buf := make([]byte, maxDatagram)
		for {
			n, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = conn.WriteTo(bytes.ToUpper(buf[:n]), from)
		}
	})
}

func freeUDPPort(t *testing.T) uint16 {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return uint16(conn.LocalAddr().(*net.UDPAddr).Port)
}
