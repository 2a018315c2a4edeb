package etcd

import (
	"context"
	"crypto/tls"
	"errors"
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

// startEmbedded is like embed.StartEtcd, but serves the peer port itself, because etcd's embed
// package cannot limit unauthenticated connections on that port. Call closePeers after etcd has
// been closed.
func startEmbedded(cfg *embed.Config, pending *peerlimit.Pending, log *slog.Logger) (e *embed.Etcd, closePeers func(), err error) {
	tcp, err := transport.NewTimeoutListener(cfg.ListenPeerUrls[0].Host, "http", nil, rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout)
	if err != nil {
		return nil, nil, err
	}
	info := cfg.PeerTLSInfo
	info.MinVersion = tls.VersionTLS13
	info.HandshakeFailure = func(conn *tls.Conn, err error) {
		log.Debug("TLS handshake failed at etcd's peer port", "peer", conn.RemoteAddr(), "err", err)
	}
	ln, err := transport.NewTLSListener(pending.Listener(tcp), &info)
	if err != nil {
		_ = tcp.Close()
		return nil, nil, err
	}
	cfg.ListenPeerUrls = nil
	if e, err = embed.StartEtcd(cfg); err != nil {
		_ = ln.Close()
		return nil, nil, err
	}
	server := &http.Server{
		Handler:     etcdhttp.NewPeerHandler(e.GetLogger(), e.Server),
		ReadTimeout: peerRequestTimeout,
		ErrorLog:    slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(peerListener{ln}); !errors.Is(err, http.ErrServerClosed) {
			log.Warn("etcd's peer port stopped accepting connections", "err", err)
		}
	})
	return e, func() {
		ctx, cancel := context.WithTimeout(context.Background(), peerShutdownTimeout)
		defer cancel()
		if server.Shutdown(ctx) != nil {
			_ = server.Close()
		}
		serving.Wait()
	}, nil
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
