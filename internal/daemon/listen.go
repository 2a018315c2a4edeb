package daemon

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cluster/enrollment"
	"github.com/argon-cluster/argon/internal/cluster/peer"
)

const (
	// headerTimeout bounds the time to read a request's headers.
	headerTimeout = 10 * time.Second
	// maxHeaderBytes leaves space for the cookies of other sites under the console's domain.
	maxHeaderBytes = 32 << 10
	// maxFrameBytes is small because the header of an HTTP/2 frame alone makes the server allocate the whole frame.
	maxFrameBytes = 32 << 10
	// closeTimeout bounds how long in-flight calls may continue during shutdown.
	closeTimeout = 2 * time.Second
)

// listenTCP listens on a TCP port and adds advice to common errors.
func listenTCP(ctx context.Context, what, address string, port int) (net.Listener, error) {
	at := net.JoinHostPort(address, strconv.Itoa(port))
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", at)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("%s port %s is in use; stop the process that uses it or choose another port with --%s-port", what, at, what)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, fmt.Errorf("%s is not an address of this host: choose one with --address", address)
	case err != nil:
		return nil, fmt.Errorf("listen on %s port %s: %w", what, at, err)
	}
	return ln, nil
}

// listenAt opens the API and data ports at address.
func (s *server) listenAt(ctx context.Context, address string) (*enrollment.Listeners, error) {
	api, err := listenTCP(ctx, "api", address, s.APIPort)
	if err != nil {
		return nil, err
	}
	data, err := listenTCP(ctx, "data", address, s.DataPort)
	if err != nil {
		return nil, errors.Join(err, api.Close())
	}
	return &enrollment.Listeners{API: api, Data: data}, nil
}

// listenUnix creates a socket that only its owner can use. Other Unix users can traverse the
// directory (see package confine), so the socket's mode must be private from the start. The mode is
// therefore set on the descriptor before bind, and Linux copies it to the new socket file. Any
// existing socket is stale, because the caller holds the directory lock.
func listenUnix(ctx context.Context, path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove stale admin socket: %w", err)
	}
	private := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var chmodErr error
		err := c.Control(func(fd uintptr) { chmodErr = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(err, chmodErr)
	}}
	ln, err := private.Listen(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen on admin socket: %w", err)
	}
	return ln, nil
}

// newHTTPServer returns a server that speaks HTTP/2 for bidirectional streams, including without
// TLS on the Unix socket, and HTTP/1.1 for simple clients.
func newHTTPServer(h http.Handler, logger *slog.Logger) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		Handler:           h,
		Protocols:         &protocols,
		HTTP2:             &http.HTTP2Config{SendPingTimeout: peer.PingAfter, PingTimeout: peer.PingTimeout, MaxReadFrameSize: maxFrameBytes},
		ReadHeaderTimeout: headerTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		IdleTimeout:       peer.IdleTimeout,
		ErrorLog:          log.New(debugWriter{logger}, "", 0),
	}
}

// debugWriter logs HTTP server errors at debug level, because errors on a single connection are
// rarely significant. A handler's panic is logged as an error.
type debugWriter struct{ log *slog.Logger }

func (q debugWriter) Write(p []byte) (int, error) {
	level := slog.LevelDebug
	if bytes.HasPrefix(p, []byte("http: panic")) || bytes.HasPrefix(p, []byte("http2: panic")) {
		level = slog.LevelError
	}
	q.log.Log(context.Background(), level, "connection failed", "err", string(p))
	return len(p), nil
}

// serve serves until ctx is done, then gives in-flight calls closeTimeout to finish.
func serve(ctx context.Context, s *http.Server, ln net.Listener) error {
	stopped := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(stopped)
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		if s.Shutdown(bounded) != nil {
			_ = s.Close()
		}
	})
	err := s.Serve(ln)
	if !stop() {
		<-stopped
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// serveAPI serves the API on the given listener, and on the same port of the server's data address,
// until ctx is done.
func (s *server) serveAPI(ctx context.Context, ln net.Listener) error {
	var second sync.WaitGroup
	defer second.Wait()
	dataCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	second.Go(func() { s.member.Paths.Serve(dataCtx, s.APIPort, s.serveAPIAlso) })
	return serve(ctx, s.api, s.secure(ln))
}

// serveAPIAlso serves the API on an additional listener.
func (s *server) serveAPIAlso(ln net.Listener) {
	_ = s.api.Serve(s.secure(ln)) // It returns when ln is closed.
}

// secure adds TLS and the limits on unauthenticated connections and kernel memory to a listener for the API.
func (s *server) secure(ln net.Listener) net.Listener {
	return tls.NewListener(s.member.Pending().Listener(s.sockets.Listener(ln)), s.publicTLS())
}

// monitorPaths fails connections over between the addresses of other servers until stop is called.
func (s *server) monitorPaths(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var monitor sync.WaitGroup
	monitor.Go(func() { s.member.Paths.Run(ctx) })
	return func() {
		cancel()
		monitor.Wait()
	}
}
