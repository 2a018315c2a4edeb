package etcd

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
)

// These timeouts are the ones that etcd's embed package uses for the peer port.
const (
	peerRequestTimeout  = 5 * time.Minute
	peerShutdownTimeout = time.Second
)

// peerPort serves etcd's peer port on any number of listeners.
type peerPort struct {
	server  *http.Server
	tls     transport.TLSInfo
	pending *peerlimit.Pending
	log     *slog.Logger
	serving sync.WaitGroup
}

// startEmbedded is like embed.StartEtcd, but serves the peer port itself, because etcd's embed
// package cannot limit unauthenticated connections on that port. Close the peer port after etcd has
// been closed.
func startEmbedded(cfg *embed.Config, pending *peerlimit.Pending, log *slog.Logger) (*embed.Etcd, *peerPort, error) {
	p := &peerPort{tls: cfg.PeerTLSInfo, pending: pending, log: log}
	p.tls.MinVersion = tls.VersionTLS13
	p.tls.HandshakeFailure = func(conn *tls.Conn, err error) {
		if !errors.Is(err, io.EOF) { // A probe closes its connection without a handshake.
			log.Debug("TLS handshake failed at etcd's peer port", "peer", conn.RemoteAddr(), "err", err)
		}
	}
	tcp, err := net.Listen("tcp", cfg.ListenPeerUrls[0].Host)
	if err != nil {
		return nil, nil, err
	}
	ln, err := p.secure(tcp)
	if err != nil {
		return nil, nil, err
	}
	cfg.ListenPeerUrls = nil
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		_ = ln.Close()
		return nil, nil, err
	}
	p.server = &http.Server{
		Handler:     etcdhttp.NewPeerHandler(e.GetLogger(), e.Server),
		ReadTimeout: peerRequestTimeout,
		ErrorLog:    slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
	}
	p.serving.Go(func() { p.report(p.server.Serve(ln)) })
	return e, p, nil
}

// secure adds timeouts, the limit on unauthenticated connections and TLS to a TCP listener, and
// takes ownership of it.
func (p *peerPort) secure(tcp net.Listener) (net.Listener, error) {
	info := p.tls
	ln, err := transport.NewTLSListener(p.pending.Listener(timeoutListener{tcp}), &info)
	if err != nil {
		_ = tcp.Close()
		return nil, err
	}
	return peerListener{ln}, nil
}

// serve serves a further TCP listener until it is closed.
func (p *peerPort) serve(tcp net.Listener) {
	ln, err := p.secure(tcp)
	if err == nil {
		err = p.server.Serve(ln)
	}
	p.report(err)
}

// report logs why a listener is no longer served, unless it was closed on purpose.
func (p *peerPort) report(err error) {
	if !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
		p.log.Warn("etcd's peer port stopped accepting connections", "err", err)
	}
}

func (p *peerPort) close() {
	ctx, cancel := context.WithTimeout(context.Background(), peerShutdownTimeout)
	defer cancel()
	if p.server.Shutdown(ctx) != nil {
		_ = p.server.Close()
	}
	p.serving.Wait()
}

// timeoutListener gives each read and write of its connections the timeout that rafthttp expects.
// transport.NewTimeoutListener does the same, but cannot wrap an existing listener.
type timeoutListener struct{ net.Listener }

func (l timeoutListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return timeoutConn{conn}, nil
}

type timeoutConn struct{ net.Conn }

func (c timeoutConn) Read(p []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(rafthttp.ConnReadTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c timeoutConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(rafthttp.ConnWriteTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

// peerListener wraps etcd's TLS listener, which returns a connection only after it has verified
// the peer's certificate.
type peerListener struct{ net.Listener }

func (l peerListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	conn.(*tls.Conn).NetConn().(*peerlimit.PendingConn).Authenticated()
	return struct{ net.Conn }{conn}, nil // hides TLS from net/http, as in package embed: raft uses HTTP/1.1
}
