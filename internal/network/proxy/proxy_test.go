package proxy

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/h2conn"
	"github.com/argon-cluster/argon/internal/host/tcpmem"
	"github.com/argon-cluster/argon/internal/network"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testHost, testSocketBytes = "www.example.com", 8 << 20

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// world has a proxy that accepts requests, and a relay on which all backends run.
type world struct {
	*testing.T

	ca           *pki.CA
	front, relay *testProxy
	client       *http.Client
}

type testProxy struct {
	*Proxy
	Listeners

	config  Config
	bundle  *pki.Bundle
	control Client
}

func newWorld(t *testing.T) *world {
	w := &world{T: t, ca: must(pki.NewCA("test", time.Now()))}
	w.front, w.relay = w.start("front", record.AllRoles()), w.start("relay", nil)
	servers := map[string]Server{"front": {w.front.Relay.Addr().String(), true}, "relay": {w.relay.Relay.Addr().String(), false}}
	w.front.config.Servers, w.relay.config.Servers = servers, servers
	transport := &http.Transport{ForceAttemptHTTP2: true, TLSClientConfig: w.clientTLS(), DialContext: w.dial}
	t.Cleanup(transport.CloseIdleConnections)
	w.client = &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	return w
}

func (w *world) clientTLS() *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(w.ca.Cert)
	return &tls.Config{RootCAs: roots, ServerName: testHost}
}

func (w *world) dial(ctx context.Context, _, address string) (net.Conn, error) {
	ln := w.front.HTTPS
	if strings.HasSuffix(address, ":80") {
		ln = w.front.HTTP
	}
	return new(net.Dialer).DialContext(ctx, "tcp", ln.Addr().String())
}

func listen() net.Listener { return must(net.Listen("tcp", "127.0.0.1:0")) }

func (w *world) start(id string, roles []argonv1.Role) *testProxy {
	key, request, _ := pki.NewRequest()
	leaf := must(w.ca.IssueServer(request, &argonv1.Server{Meta: &argonv1.Meta{Id: id}, Roles: roles}, "", time.Now()))
	p := &testProxy{control: Client{w.TempDir()}}
	p.bundle = must(pki.NewBundle(tls.Certificate{PrivateKey: key, Leaf: leaf}, []*x509.Certificate{w.ca.Cert}, nil, time.Now()))
	p.config = Config{ServerID: id, Identity: must(p.bundle.Delegate()), CAs: [][]byte{w.ca.Cert.Raw}, Thumbprint: "print"}
	p.Listeners = Listeners{HTTP: listen(), HTTPS: listen(), Relay: listen(), Control: must(net.Listen("unix", filepath.Join(p.control.Dir, socketName)))}
	p.Proxy = must(New(must(json.Marshal(p.config)), w.TempDir(), slog.New(slog.DiscardHandler)))
	p.sockets = tcpmem.NewBudget(testSocketBytes)
	var serving sync.WaitGroup
	serving.Go(func() { p.Serve(w.Context(), p.Listeners) })
	w.Cleanup(serving.Wait)
	return p
}

// backendAt returns a healthy backend on the relay's server.
func (w *world) backendAt(address net.Addr) Backend {
	target := network.Target{MachineID: fmt.Sprint("m", len(w.relay.config.Local)), GuestPort: 80}
	w.relay.config.Local = append(w.relay.config.Local, LocalPort{target, address.String()})
	return Backend{Target: target, ServerID: "relay", Healthy: true}
}

func (w *world) backend(h http.HandlerFunc) Backend {
	s := httptest.NewServer(h)
	w.Cleanup(s.Close)
	return w.backendAt(s.Listener.Addr())
}

func (w *world) deadBackend() Backend {
	return w.backendAt(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1})
}

func (w *world) route(routes ...Route) {
	pair := must(pki.NewKeyPair(must(w.ca.IssueWeb([]string{testHost}, time.Now()))))
	for i := range routes {
		routes[i].ID = fmt.Sprint("r", i)
	}
	w.front.config.Sites = []Site{{Host: testHost, Certificate: &pair, Routes: routes}}
	for _, p := range []*testProxy{w.relay, w.front} {
		if err := p.control.Configure(w.Context(), must(json.Marshal(p.config))); err != nil {
			w.Error(err)
		}
	}
}

// expect sends a request with pairs of header names and values, and compares the start of "STATUS BODY".
func (w *world) expect(want, method, url string, body io.Reader, header ...string) {
	w.Helper()
	if !strings.Contains(url, "://") {
		url = "https://" + testHost + url
	}
	req := must(http.NewRequestWithContext(w.Context(), method, url, body))
	for i := 0; i < len(header); i += 2 {
		req.Header[header[i]] = []string{header[i+1]}
	}
	res, err := w.client.Do(req)
	if err != nil {
		w.Errorf("%s %s: %v", method, url, err)
		return
	}
	defer res.Body.Close()
	if got := fmt.Sprintf("%d %s%s", res.StatusCode, res.Header.Get("Location"), must(io.ReadAll(res.Body))); !strings.HasPrefix(got, want) {
		w.Errorf("%s %s: got %.200q, want %q", method, url, got, want)
	}
}

func says(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "%s%s", text, must(io.ReadAll(r.Body))) }
}

func TestForwarding(t *testing.T) {
	w := newWorld(t)
	w.route(Route{Backends: []Backend{w.backend(func(out http.ResponseWriter, r *http.Request) {
		out.Header()["Content-Type"] = nil
		r.Header.Del("Accept-Encoding")
		r.Header.Del("User-Agent")
		fmt.Fprint(out, r.Host, r.RequestURI, " ", r.Header)
	})}})
	const forwarded = " map[X-Forwarded-For:[127.0.0.1] X-Forwarded-Host:[www.example.com] X-Forwarded-Proto:[https] X-Real-Ip:[127.0.0.1]]"
	w.expect("200 www.example.com/a%2Fb//c?d;e=%zz"+forwarded, "GET", "/a%2Fb//c?d;e=%zz", nil,
		"X-Forwarded-For", "192.0.2.1", "X_forwarded_for", "192.0.2.1", "X-Real-Ip", "192.0.2.1", "Forwarded", "for=192.0.2.1",
		"X.Real.IP", "192.0.2.1", "X-Original-URL", "/admin", "Proxy", "192.0.2.1", "True-Client-IP", "192.0.2.1",
		"X~Forwarded~For", "192.0.2.1", "X-Original-URI", "/admin", "Forwarded-For", "192.0.2.1")
	w.expect("404", "GET", "https://other.example.com/", nil)
	w.expect("404", "GET", "http://other.example.com/", nil)
	w.expect("308 https://www.example.com/a?b", "POST", "http://www.example.com/a?b", nil)
	w.expect("200 token.print", "GET", "http://www.example.com"+ChallengePath+"token", nil)
	w.expect("404", "GET", "http://www.example.com"+ChallengePath+"<script>", nil)

	w.client.CloseIdleConnections()
	conn := must(tls.Dial("tcp", w.front.HTTPS.Addr().String(), w.clientTLS()))
	defer conn.Close()
	fmt.Fprint(conn, "GET /a|%2F# HTTP/1.1\r\nHost: www.example.com\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
	res := must(http.ReadResponse(bufio.NewReader(conn), nil))
	defer res.Body.Close()
	if got := string(must(io.ReadAll(res.Body))); got != "www.example.com/a%7C%2F%23"+forwarded {
		t.Errorf("the backend got another path, or the upgrade to HTTP/2: %s", got)
	}
	if types := res.Header["Content-Type"]; types != nil {
		t.Errorf("the response has gained the content type %q", types)
	}

	fmt.Fprint(conn, "GET x:http://www.example.com/admin HTTP/1.1\r\nHost: www.example.com\r\n\r\n")
	if line := must(bufio.NewReader(conn).ReadString('\n')); !strings.Contains(line, "400") {
		t.Errorf("an opaque URL got %s", line)
	}

	var entries []Entry
	for len(entries) < 2 { // An entry follows its response.
		entries = must(w.front.control.ReadLog(t.Context(), "r0", 10))
	}
	if e := entries[0]; e.Path != "/a%2Fb//c" || e.Client != "127.0.0.1" || e.Status != 200 || e.Bytes == 0 {
		t.Errorf("got the entry %+v", e)
	}
	if stats := must(w.front.control.Stats(t.Context()))["r0"]; stats.Classes != [5]uint64{1: 2} || stats.Bytes == 0 {
		t.Errorf("got the counters %+v", stats)
	}
}

func TestPathsAndSources(t *testing.T) {
	w := newWorld(t)
	office := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
	routes := []Route{
		{Backends: []Backend{w.backend(says("site"))}},
		{PathPrefix: "/admin", AllowedSources: office, Backends: []Backend{w.backend(says("admin"))}},
		{PathPrefix: "/admin/open", Backends: []Backend{w.backend(says("open"))}},
	}
	w.route(routes...)
	for path, want := range map[string]string{
		"/": "200 site", "/administrator": "200 site", "/a//.b/": "200 site", "/admin/open/a": "200 open",
		"/admin": "403", "/admin/": "403", "/ADMIN/a": "403", "/%61dmin": "403", "/admin%2Fa": "403",
		"//admin": "400", "/a/../admin": "400", "/a/%2e%2e/admin": "400", "/admin/..": "400", "/admin;a": "400", "/a/..;/admin": "400",
		"/admin%00": "400", "/admin%20": "400", "/admin./a": "400", "/%2561dmin": "400", "/adm%C4%B1n": "400", "/a%2541.": "200 site",
		"/%2561dmin/%25": "400", "/admin%0a": "400", "/admin%20;x": "400", "/x%255c..%255cadmin": "400", "/x/..%20/admin": "400",
		"/" + strings.Repeat("a", maxPathBytes): "414",
		"/admin%5Ca":                            "400", "/admin/open/../a": "400", "/x%2fy/../admin": "400", "/x/../admin//../a": "400", "//x/admin": "400",
	} {
		w.expect(want, "GET", path, nil, "X-Forwarded-For", "192.0.2.1")
	}

	routes[1].AllowedSources = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	w.route(routes...)
	w.expect("200 admin", "GET", "/admin", nil)
	w.front.config.WorkloadSubnets, w.front.config.Address = routes[1].AllowedSources, netip.MustParseAddr("198.51.100.1")
	w.route(routes...)
	w.expect("403", "GET", "/admin", nil)

	w.client.CloseIdleConnections()
	w.expect("403", "GET", "/admin", nil)
	w.front.config.WorkloadSubnets = nil // The workload is gone, but its connection is not.
	w.route(routes...)
	w.expect("403", "GET", "/admin", nil)
}

func TestRefusedUpgradeClosesTheBackendsConnection(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // A collection would close it too.
	w, ended := newWorld(t), make(chan error)
	w.route(Route{Backends: []Backend{w.backend(func(response http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(response).Hijack()
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: unasked\r\n\r\n")
		_, err := io.Copy(io.Discard, conn)
		ended <- err
	})}})
	w.expect("502", "GET", "/", nil)
	if err := <-ended; errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection was left open")
	}
}

func TestTrailersAreLimited(t *testing.T) {
	w := newWorld(t)
	w.route(Route{Backends: []Backend{w.backend(func(response http.ResponseWriter, r *http.Request) {
		names := r.URL.Query()["name"]
		if r.URL.Query().Has("announce") {
			response.Header()["Trailer"] = names
		}
		_ = http.NewResponseController(response).Flush()
		for _, name := range names {
			response.Header().Set(http.TrailerPrefix+name, "x")
		}
	})}})
	query := "?"
	for i := range h2conn.MaxTrailers {
		query += fmt.Sprintf("name=T%d&", i)
	}
	w.expect("200", "GET", "/"+query, nil)
	w.expect("200", "GET", "/"+query+"announce", nil)
	w.expect("502", "GET", "/"+query+"name=Excess&announce", nil)
	res, err := w.client.Get("https://" + testHost + "/" + query + "name=Excess")
	if err == nil {
		defer res.Body.Close()
		_, err = io.ReadAll(res.Body)
	}
	if err == nil {
		t.Error("a response with too many unannounced trailers was not cut off")
	}
}

func TestBalancing(t *testing.T) {
	w := newWorld(t)
	withdrawn, working := w.backend(says("withdrawn")), w.backend(says("ok"))
	withdrawn.Healthy = false
	for range 4 { // Each dead backend is new, so it is not avoided yet.
		w.route(Route{Backends: []Backend{w.deadBackend(), withdrawn, working}})
		w.expect("200 ok body", "POST", "/", strings.NewReader(" body"))
	}

	var crashes atomic.Int32
	crashing := w.backend(func(http.ResponseWriter, *http.Request) { crashes.Add(1); panic(http.ErrAbortHandler) })
	w.route(Route{Hold: true, Backends: []Backend{crashing}})
	if w.expect("502", "POST", "/", nil); crashes.Load() != 1 {
		t.Errorf("a POST was sent %d times", crashes.Load())
	}
	if w.expect("502", "GET", "/", nil); crashes.Load() != 2+maxRepeats {
		t.Errorf("a GET was sent %d times", crashes.Load()-1)
	}

	w.route(Route{Backends: []Backend{withdrawn}})
	w.expect("503", "GET", "/", nil)

	w.route(Route{Hold: true, Backends: []Backend{withdrawn}})
	var requests sync.WaitGroup
	requests.Go(func() { w.expect("200 ok held", "POST", "/", strings.NewReader(" held")) })
	state := w.front.table.Load().routes["r0"]
	for state.failingSince.Load() == nil {
		time.Sleep(time.Millisecond)
	}
	arrived := make(chan struct{})
	hanging := w.backend(func(_ http.ResponseWriter, r *http.Request) { close(arrived); <-r.Context().Done() })
	w.route(Route{Hold: true, Backends: []Backend{working}})
	requests.Wait()

	w.route(Route{Hold: true, Backends: []Backend{hanging}})
	requests.Go(func() { w.expect("200 ok", "GET", "/", nil) })
	<-arrived
	w.route(Route{Hold: true, Backends: []Backend{working}})
	requests.Wait()

	// A request that cannot be repeated finishes on the previous target.
	began, finish := make(chan struct{}), make(chan struct{})
	w.route(Route{Backends: []Backend{w.backend(func(http.ResponseWriter, *http.Request) { close(began); <-finish })}})
	requests.Go(func() { w.expect("200", "POST", "/", nil) })
	<-began
	w.route(Route{Backends: []Backend{working}})
	w.expect("200 ok", "GET", "/", nil)
	close(finish)
	requests.Wait()

	w.route(Route{Hold: true})
	state.failingSince.Store(new(time.Now().Add(-holdTime)))
	w.expect("503", "GET", "/", nil)
	if w.route(Route{Hold: true, Backends: []Backend{working}}); state.failingSince.Load() != nil {
		t.Error("the next outage would get no wait")
	}
}

// The backend responds while an HTTP/1 client is still sending.
func TestFullDuplex(t *testing.T) {
	w := newWorld(t)
	w.route(Route{Backends: []Backend{w.backend(func(out http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(out)
		_, _ = control.EnableFullDuplex(), control.Flush()
		says("")(out, r)
	})}})
	conn := must(tls.Dial("tcp", w.front.HTTPS.Addr().String(), w.clientTLS()))
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprint(conn, "PUT / HTTP/1.1\r\nHost: www.example.com\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
	res := must(http.ReadResponse(bufio.NewReader(conn), nil))
	defer res.Body.Close()
	fmt.Fprint(conn, "1\r\nb\r\n0\r\n\r\n")
	if got := string(must(io.ReadAll(res.Body))); got != "ab" {
		t.Errorf("the backend got %q", got)
	}
}

func TestRefusedUpload(t *testing.T) {
	w := newWorld(t)
	w.route(Route{Backends: []Backend{w.backend(func(out http.ResponseWriter, _ *http.Request) {
		out.WriteHeader(http.StatusRequestEntityTooLarge)
	})}})
	conn := must(tls.Dial("tcp", w.front.HTTPS.Addr().String(), w.clientTLS()))
	defer conn.Close()
	fmt.Fprint(conn, "PUT / HTTP/1.1\r\nHost: www.example.com\r\nExpect: 100-continue\r\nContent-Length: 99999999\r\n\r\n")
	if line := must(bufio.NewReader(conn).ReadString('\n')); !strings.Contains(line, "413") {
		t.Errorf("got %s, want the backend's refusal", line)
	}
}

func TestInformationalResponsesAreDropped(t *testing.T) {
	w := newWorld(t)
	w.route(Route{Backends: []Backend{w.backend(func(out http.ResponseWriter, _ *http.Request) {
		out.WriteHeader(http.StatusEarlyHints)
		out.WriteHeader(http.StatusAccepted)
	})}})
	conn := must(tls.Dial("tcp", w.front.HTTPS.Addr().String(), w.clientTLS()))
	defer conn.Close()
	fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: www.example.com\r\n\r\n")
	if line := must(bufio.NewReader(conn).ReadString('\n')); !strings.Contains(line, "202") {
		t.Errorf("got %s, want the final response", line)
	}
}

func TestStreams(t *testing.T) {
	w := newWorld(t)
	next := make(chan struct{})
	w.route(Route{Backends: []Backend{w.backend(func(out http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/upload":
			sum := sha256.New()
			fmt.Fprint(out, must(io.Copy(sum, r.Body)))
		case "/events":
			fmt.Fprintln(out, "first")
			_ = http.NewResponseController(out).Flush()
			<-next
		default:
			conn := must(websocket.Accept(out, r, nil))
			defer conn.CloseNow()
			kind, message, _ := conn.Read(r.Context())
			_ = conn.Write(r.Context(), kind, message)
		}
	})}})
	megabyte, body := strings.Repeat("a", 1<<20), []io.Reader{}
	for range 64 {
		body = append(body, strings.NewReader(megabyte))
	}
	w.expect("200 67108864", "PUT", "/upload", io.MultiReader(body...))

	res := must(w.client.Get("https://" + testHost + "/events"))
	defer res.Body.Close()
	if line := must(bufio.NewReader(res.Body).ReadString('\n')); line != "first\n" || res.ProtoMajor != 2 {
		t.Errorf("got %q over %s", line, res.Proto)
	}
	close(next)

	conn, _, err := websocket.Dial(t.Context(), "wss://"+testHost+"/socket", &websocket.DialOptions{HTTPClient: w.client}) //nolint:bodyclose // The connection owns it.
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseNow()
	_ = conn.Write(t.Context(), websocket.MessageText, []byte("echo"))
	if _, message, err := conn.Read(t.Context()); string(message) != "echo" {
		t.Errorf("got %q, %v", message, err)
	}
}

func TestGRPC(t *testing.T) {
	w, server, ln := newWorld(t), grpc.NewServer(), listen()
	healthpb.RegisterHealthServer(server, health.NewServer())
	reflection.Register(server)
	go server.Serve(ln) //nolint:errcheck // Stop ends it.
	defer server.Stop()
	w.route(Route{Backends: []Backend{w.backendAt(ln.Addr())}})
	conn := must(grpc.NewClient(w.front.HTTPS.Addr().String(), grpc.WithTransportCredentials(credentials.NewTLS(w.clientTLS()))))
	defer conn.Close()

	if _, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{}); err != nil {
		t.Error(err)
	}
	_, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{Service: "none"})
	if status.Convert(err).Message() != "unknown service" {
		t.Errorf("got %v, want the backend's status", err)
	}
	stream := must(reflectionpb.NewServerReflectionClient(conn).ServerReflectionInfo(t.Context()))
	for range 3 {
		_ = stream.Send(&reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{}})
		if res, err := stream.Recv(); len(res.GetListServicesResponse().GetService()) == 0 {
			t.Fatalf("got %v, %v", res, err)
		}
	}
	// The backend ends the stream while the client could still send.
	_ = stream.Send(&reflectionpb.ServerReflectionRequest{})
	if _, err := stream.Recv(); !strings.Contains(status.Convert(err).Message(), "invalid MessageRequest") {
		t.Errorf("got %v, want the backend's status", err)
	}
}

func TestRelayAdmitsOnlyPublicProxies(t *testing.T) {
	w := newWorld(t)
	b := w.backend(says("ok"))
	confined, stranger := w.start("confined", nil), w.start("stranger", record.AllRoles())
	forger := w.start("forger", nil)
	forger.config.Identity.Chain[1] = w.front.config.Identity.Chain[1]
	w.relay.config.Servers["confined"] = Server{Public: true} // A stale list must not be enough.
	w.route()
	for name, p := range map[string]*testProxy{"front": w.front, "confined": confined, "stranger": stranger, "forger": forger} {
		p.config.Servers = w.front.config.Servers
		_ = p.configure(must(json.Marshal(p.config)))
		conn, err := p.dialBackend(t.Context(), b)
		if (err == nil) != (p == w.front) {
			t.Errorf("%s: got %v", name, err)
		}
		if err == nil {
			conn.Close()
		}
	}
	b.Target.GuestPort++
	if _, err := w.front.dialBackend(t.Context(), b); err == nil {
		t.Error("the relay connected to a port without a route")
	}
	w.front.config.Servers["other"] = w.front.config.Servers["relay"]
	w.route()
	if _, err := w.front.dialRelay(t.Context(), "other"); err == nil {
		t.Error("the relay passed for another server")
	}
	if _, err := pki.VerifyServer(must(w.front.config.Identity.Parse()).Leaf, w.ca.Cert); err == nil {
		t.Error("the proxy passes for its server")
	}
}

// FuzzMatch checks that no request for the open route resolves to the restricted one (RFC 3986, section 5.2).
func FuzzMatch(f *testing.F) {
	for _, seed := range []string{"/admin", "/a/../admin", "/x%2fy/../admin", "//x/admin"} {
		f.Add(seed)
	}
	open := &route{}
	s := &site{routes: []*route{{Route: Route{PathPrefix: "/admin"}}, open}}
	f.Fuzz(func(t *testing.T, target string) {
		received, err := url.ParseRequestURI(target)
		if err != nil || !strings.HasPrefix(received.Path, "/") {
			return
		}
		resolved, err := (&url.URL{Scheme: "http", Host: "backend"}).Parse(received.RequestURI())
		if r, _ := s.match(received.Path); r == open && err == nil && strings.HasPrefix(path.Clean(resolved.Path)+"/", "/admin/") {
			t.Errorf("%q evades its route", target)
		}
	})
}

func TestSpaceInQueryIsEscaped(t *testing.T) {
	in := httptest.NewRequestWithContext(context.WithValue(t.Context(), exchangeKey{}, &exchange{}), http.MethodGet, "/", nil)
	in.URL.RawQuery = "a /admin"
	r := &httputil.ProxyRequest{In: in, Out: in.Clone(t.Context())}
	if rewrite(r); r.Out.URL.RequestURI() != "/?a%20/admin" {
		t.Errorf("the backend gets %q", r.Out.URL.RequestURI())
	}
}
