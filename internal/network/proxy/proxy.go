package proxy

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mholt/acmez/v3"

	"github.com/argon-cluster/argon/internal/host/fairshare"
	"github.com/argon-cluster/argon/internal/host/h2conn"
	"github.com/argon-cluster/argon/internal/host/tcpmem"
)

// shutdownTimeout is how long requests may continue once the proxy stops. Its successor waits that long for the ports.
const shutdownTimeout = 2 * time.Second

// Proxy serves routes. It is safe for concurrent use.
type Proxy struct {
	log       *slog.Logger
	table     atomic.Pointer[table]
	forwarder *httputil.ReverseProxy
	requests  *fairshare.Slots[netip.Prefix]
	sockets   *tcpmem.Budget
	dialer    dialer
	accessLog *accessLog

	// configuring orders the replacements of the table, and guards digest.
	configuring sync.Mutex
	digest      string
}

// New returns a Proxy for a Config in JSON form. It keeps its access logs in logDir, and deletes everything else there.
func New(config []byte, logDir string, logger *slog.Logger) (*Proxy, error) {
	p := &Proxy{log: logger, requests: fairshare.New[netip.Prefix](maxRequests), accessLog: &accessLog{dir: logDir, log: logger}}
	p.sockets, p.dialer = tcpmem.NewBudget(tcpmem.DefaultLimit()), newDialer(p.dialBackend)
	p.table.Store(&table{})
	if err := p.configure(config); err != nil {
		return nil, err
	}
	p.forwarder = p.newForwarder()
	return p, nil
}

// configure replaces the Config. It interrupts only the requests to backends that the new one lacks.
func (p *Proxy) configure(encoded []byte) error {
	var c Config
	if err := json.Unmarshal(encoded, &c); err != nil {
		return fmt.Errorf("decode the proxy's configuration: %w", err)
	}
	p.configuring.Lock()
	defer p.configuring.Unlock()
	old := p.table.Load()
	next, err := newTable(c, old, p.dialer)
	if err != nil {
		return err
	}
	p.table.Store(next)
	p.digest = Digest(encoded)
	old.retire(next)
	return nil
}

// Digest identifies a Config in JSON form.
func Digest(encoded []byte) string {
	sum := sha256.Sum256(encoded)
	return hex.EncodeToString(sum[:])
}

// Listeners holds a proxy's sockets. Each of them may be nil.
type Listeners struct {
	HTTP, HTTPS, Relay net.Listener
	// Control serves Client.
	Control net.Listener
	// Failures holds the errors of the addresses that could not be opened, by address.
	Failures map[string]string
}

// Serve serves until ctx is done, and then closes the listeners and the connections.
func (p *Proxy) Serve(ctx context.Context, l Listeners) {
	var background, servers sync.WaitGroup
	defer background.Wait()
	// The requests that finish during the shutdown need the tunnels and the log.
	lingering, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	background.Go(func() { p.accessLog.run(lingering, p.table.Load) })
	background.Go(func() { p.sockets.Run(lingering) })
	plainConns, secureConns := fairshare.New[netip.Prefix](maxConnections), fairshare.New[netip.Prefix](maxConnections)
	handshakes, tunnels := fairshare.New[netip.Prefix](maxConnections), fairshare.New[string](maxTunnels)
	background.Go(func() {
		limitMemory(ctx, maxLiveBytes, p.dialer.writers, tunnels, plainConns, secureConns, p.requests, p.dialer.grpc, handshakes)
	})
	if l.Relay != nil {
		defer l.Relay.Close()
		background.Go(func() { p.serveRelay(lingering, l.Relay, handshakes, tunnels) })
	}
	if l.HTTP != nil {
		plain := p.newServer(lingering, http.HandlerFunc(p.servePlain))
		plain.ReadTimeout, plain.WriteTimeout = headerTimeout, headerTimeout
		servers.Go(func() { serve(ctx, plain, fairListener{p.sockets.Listener(l.HTTP), p, plainConns}) })
	}
	if l.HTTPS != nil {
		secure := p.newServer(lingering, http.HandlerFunc(p.serveSecure))
		h2conn.Gate(secure, nil)
		ln := tls.NewListener(fairListener{p.sockets.Listener(l.HTTPS), p, secureConns}, p.publicTLS())
		servers.Go(func() { serve(ctx, secure, ln) })
	}
	if l.Control != nil {
		servers.Go(func() { serve(ctx, p.newServer(lingering, p.controlHandler(l.Failures)), l.Control) })
	}
	<-ctx.Done()
	servers.Wait()
	p.table.Load().retire(&table{})
}

// connKey selects a request's clientConn in its context.
type connKey struct{}

// clientConn is a TCP connection and the address that counted for it when it was accepted. A workload's requests can
// outlast the workload, and with it the table's knowledge of its subnet.
type clientConn struct {
	net.Conn

	client netip.Addr
}

func (p *Proxy) newServer(base context.Context, h http.Handler) *http.Server {
	return &http.Server{
		Handler: h, ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes, ErrorLog: p.quietLog(),
		HTTP2: &http.HTTP2Config{
			MaxReceiveBufferPerConnection: receiveWindow, MaxReceiveBufferPerStream: receiveWindow, MaxReadFrameSize: bufferBytes,
			WriteByteTimeout: stallTimeout,
		},
		BaseContext: func(net.Listener) context.Context { return base },
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			if secure, ok := conn.(*tls.Conn); ok {
				conn = secure.NetConn() // Closing it never waits for the client.
			}
			return context.WithValue(ctx, connKey{}, clientConn{conn, p.table.Load().clientAddress(peerOf(conn))})
		},
	}
}

// quietLog takes the errors that any client can cause.
func (p *Proxy) quietLog() *log.Logger { return slog.NewLogLogger(p.log.Handler(), slog.LevelDebug) }

func serve(ctx context.Context, s *http.Server, ln net.Listener) {
	var serving sync.WaitGroup
	defer serving.Wait()
	serving.Go(func() { _ = s.Serve(ln) }) // It returns when ln is closed.
	<-ctx.Done()
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	if s.Shutdown(bounded) != nil {
		_ = s.Close()
	}
}

func (p *Proxy) publicTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1", "http/1.0", acmez.ACMETLS1Protocol},
		// A nil certificate makes the handshake fail with the alert unrecognized_name.
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			switch s := p.table.Load().site(hello.ServerName); {
			case s == nil:
				return nil, nil
			case slices.Contains(hello.SupportedProtos, acmez.ACMETLS1Protocol):
				return s.challenge, nil
			default:
				return s.certificate, nil
			}
		},
	}
}
