package peerlimit

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

var testLimits = Limits{Connections: 2, Requests: 4, Bytes: 1 << 20}

// clientTLS returns the configuration of a client with the given ID. The tests use the TLS server
// name (SNI) to identify a peer. Only the ID "voter" has no limits.
func clientTLS(id string) *tls.Config { return &tls.Config{ServerName: id, InsecureSkipVerify: true} }

func noCertificate(tls.ConnectionState, http.Header) (string, bool) { return "", false }

func payload(n int) *wrapperspb.BytesValue { return wrapperspb.Bytes(make([]byte, n)) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serveGRPC starts a server and returns a function that connects to it. The method "stall" reads
// nothing, "flood" sends one large message, and every other method echoes.
func serveGRPC(t *testing.T) (dial func(id string) *grpc.ClientConn) {
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	port := &GRPC{
		Limits: testLimits,
		Peer: func(s tls.ConnectionState) (string, func() bool) {
			return s.ServerName, func() bool { return s.ServerName != "voter" }
		},
		Pending:  DefaultPending(),
		Priority: func(method string) bool { return method == "/test/renew" },
	}
	handler := grpc.UnknownServiceHandler(func(_ any, ss grpc.ServerStream) error {
		switch method, _ := grpc.MethodFromServerStream(ss); method {
		case "/test/stall":
			<-ss.Context().Done()
		case "/test/flood":
			return ss.SendMsg(payload(testLimits.Bytes * 3 / 4))
		}
		for m := payload(0); ss.RecvMsg(m) == nil && ss.SendMsg(m) == nil; {
		}
		return nil
	})
	options := port.ServerOptions(&tls.Config{Certificates: certified.TLS.Certificates})
	s := grpc.NewServer(append(options, handler, grpc.StaticStreamWindowSize(4<<20), grpc.StaticConnWindowSize(4<<20))...)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	go func() { _ = s.Serve(ln) }()
	t.Cleanup(s.Stop)
	return func(id string) *grpc.ClientConn {
		c, err := grpc.NewClient(ln.Addr().String(), grpc.WithTransportCredentials(credentials.NewTLS(clientTLS(id))),
			grpc.WithStaticStreamWindowSize(64<<10))
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
}

func openStream(t *testing.T, c *grpc.ClientConn, method string) grpc.ClientStream {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	t.Cleanup(cancel)
	s, err := c.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test/"+method)
	must(t, err)
	return s
}

func invoke(t *testing.T, c *grpc.ClientConn, method string) error {
	return c.Invoke(t.Context(), "/test/"+method, payload(1), payload(0))
}

func wantCode(t *testing.T, what string, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want {
		t.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func TestGRPCLimitsConnectionsAndRequests(t *testing.T) {
	dial := serveGRPC(t)
	for id, want := range map[string]codes.Code{"a": codes.Unavailable, "b": codes.Unavailable, "voter": codes.OK} {
		c := dial(id)
		must(t, invoke(t, c, "echo"))
		must(t, invoke(t, dial(id), "echo"))
		wantCode(t, id+": third connection", invoke(t, dial(id), "echo"), want)
		for range testLimits.Requests {
			openStream(t, c, "stall")
		}
		wantCode(t, id+": request over the limit", invoke(t, c, "echo"), want)
		wantCode(t, id+": renewal", invoke(t, c, "renew"), codes.OK)
	}
}

func TestGRPCLimitsBytes(t *testing.T) {
	dial := serveGRPC(t)
	stalled := openStream(t, dial("sender"), "stall")
	_ = stalled.SendMsg(payload(2 * testLimits.Bytes)) // RecvMsg reports the error
	wantCode(t, "unread request", stalled.RecvMsg(payload(0)), codes.Unavailable)

	c := dial("reader")
	flood := openStream(t, c, "flood")
	_, err := flood.Header()
	must(t, err)
	wantCode(t, "request beside an unread response", invoke(t, c, "echo"), codes.Unavailable)
	wantCode(t, "renewal beside an unread response", invoke(t, c, "renew"), codes.OK)
	must(t, flood.RecvMsg(payload(0)))
	wantCode(t, "request after the response was read", invoke(t, c, "echo"), codes.OK)
}

func TestGRPCRefusesCompression(t *testing.T) {
	err := serveGRPC(t)("a").Invoke(t.Context(), "/test/echo", payload(1), payload(0), grpc.UseCompressor(gzip.Name))
	wantCode(t, "compressed request", err, codes.Internal)
}

func TestGRPCCountsDecodedRequests(t *testing.T) {
	for elements, want := range map[int]codes.Code{10: codes.OK, 30000: codes.Unavailable} {
		port := &GRPC{Limits: testLimits, Priority: func(string) bool { return false }}
		r := request{&conn{raw: &fakeConn{}, port: port, held: map[uint32]int{1: 0}}, 1}
		empty := &structpb.ListValue{Values: slices.Repeat([]*structpb.Value{{}}, elements)}
		handler := func(context.Context, any) (any, error) { return payload(0), nil }
		_, err := port.unary(context.WithValue(t.Context(), requestKey{}, r), empty, &grpc.UnaryServerInfo{}, handler)
		wantCode(t, "list of empty messages", err, want)
	}
}

func TestGRPCReleasesFinishedWork(t *testing.T) {
	c := serveGRPC(t)("a")
	long := openStream(t, c, "echo")
	for range 40 {
		must(t, long.SendMsg(payload(100<<10)))
		must(t, long.RecvMsg(payload(0)))
		must(t, invoke(t, c, "echo"))
		ctx, cancel := context.WithCancel(t.Context())
		canceled, err := c.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, "/test/stall")
		must(t, errors.Join(err, canceled.SendMsg(payload(100<<10))))
		cancel()
		wantCode(t, "canceled stream", canceled.RecvMsg(payload(0)), codes.Canceled)
	}
}

func TestHTTPLimits(t *testing.T) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.ReadAll(r.Body); err != nil {
			w.WriteHeader(http.StatusTooManyRequests)
			return
		}
		w.(http.Flusher).Flush()
		if r.URL.Path == "/hold" {
			<-r.Context().Done()
		}
	}))
	limits := &HTTP{Limits: testLimits, BodyCost: func(n int) int { return min(n, 600<<10) }}
	limits.Limited = func(s tls.ConnectionState, _ http.Header) (string, bool) {
		return s.ServerName, s.ServerName != "voter"
	}
	limits.Apply(s.Config)
	s.EnableHTTP2 = true
	s.StartTLS()
	t.Cleanup(s.Close)
	connect := func(id string) *http.Client {
		return &http.Client{Transport: &http.Transport{TLSClientConfig: clientTLS(id), ForceAttemptHTTP2: true}}
	}
	post := func(c *http.Client, path string, size int) bool {
		res, err := c.Post(s.URL+path, "", strings.NewReader(strings.Repeat("x", size)))
		if err != nil {
			return false
		}
		t.Cleanup(func() { _ = res.Body.Close() })
		if path != "/hold" {
			_, _ = io.Copy(io.Discard, res.Body) // waits for the end of the handler
		}
		return res.StatusCode == http.StatusOK
	}
	for id, unlimited := range map[string]bool{"a": false, "voter": true} {
		c := connect(id)
		check := func(what string, got, want bool) {
			if got != want {
				t.Errorf("%s: %s: served = %v, want %v", id, what, got, want)
			}
		}
		for range 2 * testLimits.Requests {
			check("long request after another", post(c, "/", 2<<20), true)
		}
		check("second connection", post(connect(id), "/", 0), true)
		check("third connection", post(connect(id), "/", 0), unlimited)
		check("large request", post(c, "/hold", 600<<10), true)
		check("second large request", post(c, "/", 600<<10), unlimited)
		for range testLimits.Requests - 1 {
			check("small request", post(c, "/hold", 0), true)
		}
		check("request over the limit", post(c, "/", 0), unlimited)
	}
}

func TestUnfinishedBodiesOfAUserAreLimited(t *testing.T) {
	const size = 6 << 10
	read := make(chan error, 3)
	hold := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, err := io.CopyN(io.Discard, r.Body, size)
		if read <- err; err == nil {
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		}
	})
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { ServeUser(hold, w, r, r.URL.Path) }))
	(&HTTP{
		Limits: testLimits, BodyCost: func(n int) int { return 100 * n },
		Limited: noCertificate,
	}).Apply(s.Config)
	s.EnableHTTP2 = true
	s.StartTLS()
	defer s.Close()
	for _, step := range []struct {
		user string
		want error
	}{{"/a", nil}, {"/a", ErrExceeded}, {"/b", nil}} {
		res, err := s.Client().Post(s.URL+step.user, "", strings.NewReader(strings.Repeat("x", size)))
		must(t, err)
		defer res.Body.Close()
		if err := <-read; !errors.Is(err, step.want) {
			t.Errorf("user %s: got %v, want %v", step.user, err, step.want)
		}
	}
}
