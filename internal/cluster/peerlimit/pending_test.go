package peerlimit

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// fakeConn records that it was closed, and has endless input.
type fakeConn struct {
	net.Conn
	address string
	closed  bool
}

func (c *fakeConn) RemoteAddr() net.Addr       { return &net.TCPAddr{IP: net.ParseIP(c.address)} }
func (c *fakeConn) Read(p []byte) (int, error) { return len(p), nil }
func (c *fakeConn) Close() error               { c.closed = true; return nil }

// connect tracks n connections, each of which sends a TLS handshake's worth of data.
func connect(p *Pending, n int, address func(i int) string) (conns []*fakeConn) {
	handshake := make([]byte, 4096)
	for i := range n {
		c := &fakeConn{address: address(i)}
		tracked := p.Track(c)
		_, _ = tracked.Read(handshake)
		tracked.endTurn()
		conns = append(conns, c)
	}
	return conns
}

func open(conns []*fakeConn) (n int) {
	for _, c := range conns {
		if !c.closed {
			n++
		}
	}
	return n
}

func TestPendingEviction(t *testing.T) {
	one := func(address string) func(int) string { return func(int) string { return address } }
	many := func(network int) func(int) string {
		return func(i int) string { return fmt.Sprintf("10.%d.%d.%d", network, i/256, i%256) }
	}
	for _, tt := range []struct {
		name           string
		servers, flood func(int) string
		// The "before" field is the number of attacking connections that arrive before the
		// legitimate servers connect. The "after" field is the number that arrive afterwards.
		before, after int
	}{
		{"servers share an address", one("127.0.0.1"), nil, 0, 0},
		{"flood from one address", many(1), one("10.9.9.9"), 2 * maxPending, 2 * maxPending},
		{"flood from the servers' address", one("127.0.0.1"), one("127.0.0.1"), 2 * maxPending, 5000},
		{"flood from many addresses", many(1), many(2), 2 * maxPending, 5000},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := NewPending(maxPending)
			flood := connect(p, tt.before, tt.flood)
			servers := connect(p, 5000, tt.servers)
			flood = append(flood, connect(p, tt.after, tt.flood)...)
			if n := open(servers); n != len(servers) {
				t.Errorf("%d of %d servers are still connected", n, len(servers))
			}
			if n := open(servers) + open(flood); n > maxPending {
				t.Errorf("%d connections are open, want at most %d", n, maxPending)
			}
		})
	}
}

func TestPendingCountsBytesUntilAuthenticated(t *testing.T) {
	p := NewPending(2)
	trusted, anonymous := &fakeConn{}, &fakeConn{}
	authenticated := p.Track(trusted)
	authenticated.Authenticated()
	must(t, p.Track(&fakeConn{}).Close())
	for _, c := range []*PendingConn{authenticated, p.Track(anonymous)} {
		_, _ = c.Read(make([]byte, 2*ConnectionBytes))
	}
	if trusted.closed || !anonymous.closed {
		t.Errorf("closed: authenticated %v, anonymous %v; want only the anonymous connection", trusted.closed, anonymous.closed)
	}
	if p.bytes != 0 || len(p.byAddress) != 0 {
		t.Errorf("%d bytes of %d addresses still count", p.bytes, len(p.byAddress))
	}
}

func TestPendingCountsTheMemoryOfALongHeader(t *testing.T) {
	conn := &fakeConn{}
	_, _ = NewPending(8).Track(conn).Read(make([]byte, ConnectionBytes))
	if !conn.closed {
		t.Error("a header that can take twice the capacity was accepted")
	}
}

func TestUserCannotExemptAnyNumberOfConnections(t *testing.T) {
	p := NewPending(2)
	logIn := func(user string) (*PendingConn, *fakeConn) {
		conn := &fakeConn{}
		c := p.Track(conn)
		c.authenticatedAs(user)
		c.authenticatedAs(user) // Every request does this.
		return c, conn
	}
	first, _ := logIn("a")
	for range maxUserConnections - 1 {
		logIn("a")
	}
	_, other := logIn("b")
	_, excess := logIn("a")
	must(t, first.Close())
	_, replacement := logIn("a")
	connect(p, 4, func(int) string { return "10.0.0.1" })
	if other.closed || !excess.closed || replacement.closed {
		t.Errorf("closed: other %v, excess %v, replacement %v; want only the excess", other.closed, excess.closed, replacement.closed)
	}
}

func TestStalledHTTPRequestsAreCounted(t *testing.T) {
	const capacity = 8
	cert, pool := clientCertificate(t)
	limits := Limits{Connections: 1, Requests: capacity, Bytes: 1 << 20}
	stalled := slices.Repeat([]string{"/"}, 2*capacity)
	for name, tt := range map[string]struct {
		certs   []tls.Certificate
		paths   []string
		trailer string
		want    string
	}{
		"without a token":     {paths: stalled, want: "closed"},
		"with many trailers":  {paths: stalled[:3], trailer: trailerNames(600), want: "closed"},
		"after a token":       {paths: append([]string{"/token"}, stalled...), want: "closed"},
		"each with a token":   {paths: slices.Repeat([]string{"/token"}, capacity+1), want: "429"},
		"refused and unread":  {paths: slices.Repeat([]string{"/token"}, 3*capacity), want: "closed"},
		"with a certificate":  {certs: []tls.Certificate{cert}, paths: stalled, want: "200"},
		"few without a token": {paths: stalled[:3], want: "200"},
	} {
		t.Run(name, func(t *testing.T) {
			short := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") })
			mux := http.NewServeMux()
			mux.Handle("/", short)
			mux.HandleFunc("/token", func(w http.ResponseWriter, r *http.Request) { ServeUser(short, w, r, "user") })
			s := httptest.NewUnstartedServer(mux)
			s.Listener, s.EnableHTTP2 = NewPending(capacity).Listener(s.Listener), true
			(&HTTP{Limits: limits, Limited: noCertificate}).Apply(s.Config)
			s.TLS = &tls.Config{ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: pool}
			s.StartTLS()
			t.Cleanup(s.Close)
			client := &tls.Config{Certificates: tt.certs, InsecureSkipVerify: true, NextProtos: []string{"h2"}}
			conn, err := tls.Dial("tcp", s.Listener.Addr().String(), client)
			must(t, err)
			defer conn.Close()
			must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
			if got := stallRequests(conn, tt.paths, tt.trailer); got != tt.want {
				t.Errorf("the last request ended with %s, want %s", got, tt.want)
			}
		})
	}
}

func TestHTTP1RequestsCountOnlyUntilTheyEnd(t *testing.T) {
	const capacity = 8
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	s.Listener = NewPending(capacity).Listener(s.Listener)
	(&HTTP{Limited: noCertificate}).Apply(s.Config)
	s.StartTLS()
	defer s.Close()
	conn, err := tls.Dial("tcp", s.Listener.Addr().String(), &tls.Config{InsecureSkipVerify: true})
	must(t, err)
	defer conn.Close()
	must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	responses := bufio.NewReader(conn)
	get := func(header string) error {
		_, _ = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a\r\n"+header+"\r\n") // The read reports a closed connection.
		response, err := http.ReadResponse(responses, nil)
		if err != nil {
			return err
		}
		return response.Body.Close()
	}
	for range 2 * capacity {
		must(t, get(""))
	}
	if get("Transfer-Encoding: chunked\r\nTrailer: "+trailerNames(1500)+"\r\n\r\n0\r\n") == nil {
		t.Error("a request that exceeds the capacity was served")
	}
}

// A handler may parse the query, and keep the result for as long as the request lasts.
func TestQueryParametersAreCharged(t *testing.T) {
	const parameters = 9000
	r := httptest.NewRequest(http.MethodGet, "/?"+strings.ReplaceAll(trailerNames(parameters), ",", "&"), nil)
	const parsedBytes = 16 + 24 + 16 // a key, a slice and its value
	if got := RequestBytes(r); got < parameters*parsedBytes {
		t.Errorf("%d parameters are charged %d bytes", parameters, got)
	}
}

func trailerNames(n int) (list string) {
	for i := range n {
		list += fmt.Sprintf("a%d,", i)
	}
	return list
}

// stallRequests sends HTTP/2 requests with a receive window of zero. It returns the last status, or "closed".
func stallRequests(conn net.Conn, paths []string, trailer string) (status string) {
	var block bytes.Buffer
	encoder, framer := hpack.NewEncoder(&block), http2.NewFramer(conn, conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	// ReadFrame reports the errors of all writes.
	_, _ = io.WriteString(conn, http2.ClientPreface)
	_ = framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	for i, path := range paths {
		block.Reset()
		for _, f := range [][2]string{{":method", "GET"}, {":scheme", "https"}, {":path", path}, {"trailer", trailer}} {
			_ = encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
		}
		_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: uint32(2*i + 1), BlockFragment: block.Bytes(), EndHeaders: true})
		for status = ""; status == ""; {
			frame, err := framer.ReadFrame()
			if err != nil {
				return "closed"
			}
			if headers, ok := frame.(*http2.MetaHeadersFrame); ok {
				status = headers.PseudoValue("status")
			}
		}
	}
	return status
}

// clientCertificate returns a self-signed certificate, and a pool that trusts it.
func clientCertificate(t *testing.T) (tls.Certificate, *x509.CertPool) {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	must(t, err)
	leaf, err := x509.ParseCertificate(der)
	must(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(leaf)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, pool
}

func TestAnonymousBodiesCountAtTheirCost(t *testing.T) {
	const capacity = 8
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.ReadAll(r.Body) }))
	s.Listener = NewPending(capacity).Listener(s.Listener)
	(&HTTP{
		BodyCost: func(n int) int { return n * ConnectionBytes },
		Limited:  noCertificate,
	}).Apply(s.Config)
	s.StartTLS()
	defer s.Close()
	for _, size := range []int{1, capacity} {
		res, err := s.Client().Post(s.URL, "", strings.NewReader(strings.Repeat("x", size)))
		if err == nil {
			must(t, res.Body.Close())
		}
		if served := err == nil; served != (size < capacity) {
			t.Errorf("%d bytes: got the error %v", size, err)
		}
	}
}
