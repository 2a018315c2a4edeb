package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/argon-cluster/argon/internal/host/fairshare"
	"github.com/argon-cluster/argon/internal/network"
)

// An unfinished header of 64 KiB with short fields takes 1 MiB, so the number of connections does not limit the memory.
func TestMemoryIsTakenFromTheHeaviestClient(t *testing.T) {
	runtime.GC()
	limit := liveBytes() + 64<<20
	tunnels := fairshare.New[string](maxTunnels)
	for range safeTunnels + 10 {
		tunnels.Admit("busy workload", func() {})
	}
	quiet, flooded := fairshare.New[netip.Prefix](maxConnections), fairshare.New[string](maxGRPCConnections)
	quiet.Admit(netip.MustParsePrefix("192.0.2.1/32"), func() { t.Error("a modest client was disconnected") })
	for range 128 {
		var header atomic.Pointer[[1 << 20]byte]
		header.Store(new([1 << 20]byte))
		flooded.Admit("workload", func() { header.Store(nil) })
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var limiting sync.WaitGroup
	defer limiting.Wait()
	defer cancel()
	limiting.Go(func() { limitMemory(ctx, limit, fairshare.New[Backend](1), tunnels, quiet, flooded) })
	for runtime.GC(); liveBytes() > limit; time.Sleep(memoryInterval) {
		if ctx.Err() != nil {
			t.Fatalf("%d MiB are in use, want at most %d", liveBytes()>>20, limit>>20)
		}
	}
	if tunnels.Len() != safeTunnels {
		t.Errorf("%d tunnels remain, want %d", tunnels.Len(), safeTunnels)
	}
}

func TestAddressesOfWorkloadsShareTheirSlots(t *testing.T) {
	p := &Proxy{}
	p.table.Store(&table{Config: Config{
		WorkloadSubnets: []netip.Prefix{netip.MustParsePrefix("127.0.1.0/24")}, Address: netip.MustParseAddr("198.51.100.1"),
	}})
	ln := fairListener{listen(), p, fairshare.New[netip.Prefix](maxConnections)}
	defer ln.Close()
	for i := range byte(3) {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 1+i)}}
		defer must(d.Dial("tcp", ln.Addr().String())).Close()
		defer must(ln.Accept()).Close()
	}
	if held, _ := ln.share.Heaviest(); held != 3 {
		t.Errorf("the workloads have %d slots together, want 3", held)
	}
}

func TestHeaderFieldsAreLimited(t *testing.T) {
	w := newWorld(t)
	w.route(Route{Backends: []Backend{w.backend(says("hello"))}})
	var header []string
	for i := range maxHeaderFields + 1 {
		header = append(header, fmt.Sprint("F", i), "x")
	}
	w.expect("431", "GET", "/", nil, header...)

	conn := tls.Client(must(w.dial(t.Context(), "", "")), w.clientTLS())
	defer conn.Close()
	fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: %s\r\nTransfer-Encoding: chunked\r\nTrailer: %s\r\n\r\n0\r\n\r\n", testHost, strings.Join(header, ","))
	if status, _ := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(status, "431") {
		t.Errorf("a request that announces too many trailers got %q", status)
	}
}

// The transport does not notice a cancellation while it waits for the flow control window of a backend that has responded.
func TestCanceledCallEndsWithoutAWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer far.Close()
		go func() {
			_, _ = io.CopyN(io.Discard, far, int64(len(http2.ClientPreface)))
			frames := http2.NewFramer(far, far)
			for f, err := frames.ReadFrame(); err == nil; f, err = frames.ReadFrame() {
				if f.Header().Type == http2.FrameHeaders {
					const statusOK = 0x88 // RFC 7541, appendix A
					_ = frames.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
					_, _ = frames.ReadFrame() // the acknowledgement
					_ = frames.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{statusOK}, EndHeaders: true})
				}
			}
		}()
		b := newBackend(Backend{}, newDialer(func(context.Context, Backend) (net.Conn, error) { return near, nil }), make(dialSlots, 1))
		ctx, cancel := context.WithCancel(withExchange(t.Context()))
		body, client := io.Pipe()
		exchangeOf(ctx).stream = body
		res, _, err := b.send(exchangeOf(ctx), must(http.NewRequestWithContext(ctx, http.MethodPost, "http://backend", body)))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		_, _ = client.Write([]byte{0})
		synctest.Wait()
		cancel()
		_, _ = io.ReadAll(res.Body) // The test fails with a deadlock if this does not return.
	})
}

func TestMemoryIsTakenFromABackendThatDoesNotRead(t *testing.T) {
	runtime.GC()
	limit := liveBytes() + 32<<20
	near, far := net.Pipe()
	defer far.Close()
	d := newDialer(func(context.Context, Backend) (net.Conn, error) { return near, nil })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var limiting sync.WaitGroup
	defer limiting.Wait()
	defer cancel()
	conn := must(newBackend(Backend{}, d, make(dialSlots, maxDials)).http2.DialContext(withExchange(ctx), "", ""))
	defer context.AfterFunc(ctx, func() { _ = far.Close() })()
	limiting.Go(func() { limitMemory(ctx, limit, d.writers, fairshare.New[string](1)) })
	if _, err := conn.Write(make([]byte, 256<<20)); err == nil || ctx.Err() != nil {
		t.Errorf("the write ended with %v, and the test with %v", err, ctx.Err())
	}
}

func TestStalledDownloadsShareTheKernelsMemory(t *testing.T) {
	const downloads, leastBytes = 64, 256 << 10
	w := newWorld(t)
	var cutOff atomic.Int32
	large := w.backend(func(out http.ResponseWriter, _ *http.Request) {
		defer cutOff.Add(1)
		for chunk := make([]byte, bufferBytes); ; {
			if _, err := out.Write(chunk); err != nil {
				return
			}
		}
	})
	w.route(Route{PathPrefix: "/large", Backends: []Backend{large}}, Route{Backends: []Backend{w.backend(says("small"))}})
	for range downloads {
		conn := must(tls.Dial("tcp", w.front.HTTPS.Addr().String(), w.clientTLS()))
		defer conn.NetConn().Close()
		fmt.Fprintf(conn, "GET /large HTTP/1.1\r\nHost: %s\r\n\r\n", testHost)
	}
	for deadline := time.Now().Add(stallTimeout / 2); cutOff.Load() < downloads-testSocketBytes/leastBytes; time.Sleep(memoryInterval) {
		if time.Now().After(deadline) {
			t.Fatalf("only %d downloads were cut off", cutOff.Load())
		}
	}
	w.expect("200 small", "GET", "/", nil)
}

// withExchange returns the context that a transport gives to a dial for a request with the given context.
func withExchange(request context.Context) context.Context {
	return context.WithValue(context.WithoutCancel(request), exchangeKey{}, &exchange{done: request.Done()})
}

func TestCanceledRequestsLeaveFewDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBackend(Backend{}, newDialer(func(ctx context.Context, _ Backend) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}), make(dialSlots, maxDials))
		requests, cancel := context.WithCancel(t.Context())
		var dials sync.WaitGroup
		defer dials.Wait()
		var ended atomic.Int32
		for range maxDials + 100 {
			dials.Go(func() {
				_, _ = b.http1.DialContext(withExchange(requests), "", "")
				ended.Add(1)
			})
		}
		synctest.Wait()
		cancel()
		synctest.Wait()
		if ended.Load() != 100 || b.avoided() {
			t.Errorf("%d dials ended, and avoided = %v; want 100 and false", ended.Load(), b.avoided())
		}
	})
}

func TestConnectionsToGRPCBackendsAreLimited(t *testing.T) {
	d := newDialer(func(context.Context, Backend) (net.Conn, error) {
		near, _ := net.Pipe()
		return near, nil
	})
	b, ctx := newBackend(Backend{}, d, make(dialSlots, maxDials)), withExchange(t.Context())
	for range maxAttemptDials {
		_ = must(b.http2.DialContext(ctx, "", "")).Close()
	}
	if _, err := b.http2.DialContext(ctx, "", ""); !errors.Is(err, errRedials) || d.grpc.Len() > 0 {
		t.Errorf("one more dial ended with %v, and %d closed connections count", err, d.grpc.Len())
	}
	var conns []net.Conn
	for range maxGRPCConnections + 10 {
		conns = append(conns, must(b.http2.DialContext(withExchange(t.Context()), "", "")))
	}
	open := slices.DeleteFunc(conns, func(c net.Conn) bool { return c.SetDeadline(time.Time{}) != nil })
	if len(open) != maxGRPCConnections {
		t.Errorf("%d connections are open, want %d", len(open), maxGRPCConnections)
	}
}

func TestWaitingRequestsShareTheirRetries(t *testing.T) {
	for ports, perSecond := range map[uint16]int{2: 2 * int(time.Second/retryInterval), 100: retriesPerSecond} {
		testRetries(t, ports, perSecond)
	}
}

func testRetries(t *testing.T, ports uint16, perSecond int) {
	synctest.Test(t, func(t *testing.T) {
		const requests = 20
		var dials atomic.Int32
		d := newDialer(func(context.Context, Backend) (net.Conn, error) {
			dials.Add(1)
			return nil, syscall.ECONNREFUSED
		})
		config := Route{Hold: true}
		for port := range ports {
			config.Backends = append(config.Backends, Backend{Target: network.Target{MachineID: "m", GuestPort: port}, Healthy: true})
		}
		var current atomic.Pointer[table]
		current.Store(&table{routes: map[string]*route{}, backends: map[Backend]*backend{}, dials: map[workload]dialSlots{}})
		r := current.Load().addRoute(config, &table{}, d)
		var waiting sync.WaitGroup
		for range requests {
			waiting.Go(func() {
				ctx := context.WithValue(t.Context(), exchangeKey{}, &exchange{route: r})
				req := must(http.NewRequestWithContext(ctx, http.MethodGet, "http://backend", nil))
				if _, err := (balancer{&current}).RoundTrip(req); !errors.Is(err, errDial) { //nolint:bodyclose // It fails.
					t.Errorf("got %v, want %v", err, errDial)
				}
			})
		}
		waiting.Wait()
		most := int(ports)*requests + perSecond*int(holdTime/time.Second+1)
		if int(dials.Load()) > most || r.healthy[0].dials != r.healthy[1].dials {
			t.Errorf("%d dials, want at most %d through the same slots", dials.Load(), most)
		}
	})
}
