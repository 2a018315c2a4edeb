package peerlimit

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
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
		_, _ = p.Track(c).Read(handshake)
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

func TestHTTPRequestsWithoutCertificateStayPending(t *testing.T) {
	const capacity = 8
	s := httptest.NewUnstartedServer(http.NotFoundHandler())
	s.Listener = NewPending(capacity).Listener(s.Listener)
	(&HTTP{Limited: func(tls.ConnectionState) (string, bool) { return "", false }}).Apply(s.Config)
	cert, pool := clientCertificate(t)
	s.TLS = &tls.Config{ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: pool}
	s.StartTLS()
	t.Cleanup(s.Close)
	for _, certs := range [][]tls.Certificate{nil, {cert}} {
		conn, err := tls.Dial("tcp", s.Listener.Addr().String(), &tls.Config{Certificates: certs, InsecureSkipVerify: true})
		must(t, err)
		must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		input := bufio.NewReader(conn)
		for i := 0; i < capacity && err == nil; i++ {
			_, _ = io.WriteString(conn, "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n") // ReadResponse reports the error
			_, err = http.ReadResponse(input, &http.Request{Method: http.MethodHead})
		}
		if anonymous := certs == nil; anonymous != (err != nil) {
			t.Errorf("anonymous: %v, but %d requests ended with %v", anonymous, capacity, err)
		}
		_ = conn.Close()
	}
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
