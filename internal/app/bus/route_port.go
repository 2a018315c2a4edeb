package bus

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
)

// routePort relays connections from the mesh port to the nats-server. The nats-server itself
// listens only on loopback, because it cannot limit unauthenticated connections. TLS passes through
// the relay unchanged.
type routePort struct {
	// plaintext is set if routes do not use TLS.
	plaintext bool
	// relayed holds the *routeConn of each relayed connection. The key is the connection's source
	// address as the nats-server sees it.
	relayed sync.Map
}

// observe returns a TLS configuration for the nats-server. The configuration records which relayed
// connections have presented an acceptable certificate.
func (p *routePort) observe(config *tls.Config) *tls.Config {
	if config == nil {
		p.plaintext = true
		return nil
	}
	observed := config.Clone()
	observed.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		own, err := configFor(config, hello)
		if err != nil {
			return nil, err
		}
		verify := own.VerifyConnection
		own.VerifyConnection = func(state tls.ConnectionState) error {
			if verify != nil {
				if err := verify(state); err != nil {
					return err
				}
			}
			if conn, ok := p.relayed.Load(hello.Conn.RemoteAddr().String()); ok {
				conn.(*routeConn).certified.Store(true)
			}
			return nil
		}
		return own, nil
	}
	return observed
}

// configFor returns a copy of the TLS configuration that crypto/tls would select for a client. The
// selected configuration has the current CAs.
func configFor(config *tls.Config, hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if config.GetConfigForClient == nil {
		return config.Clone(), nil
	}
	own, err := config.GetConfigForClient(hello)
	return cmp.Or(own, config).Clone(), err
}

// relay carries one connection to the nats-server's route listener.
func (p *routePort) relay(ctx context.Context, peer *peerlimit.PendingConn, natsAddress string) error {
	peer.Charge(3 * peerlimit.ConnectionBytes) // both ends of the loopback connection, and the relay's buffers
	nats, err := new(net.Dialer).DialContext(ctx, "tcp", natsAddress)
	if err != nil {
		return fmt.Errorf("connect to the nats-server's route port: %w", err)
	}
	conn, source := &routeConn{PendingConn: peer}, nats.LocalAddr().String()
	conn.certified.Store(p.plaintext)
	p.relayed.Store(source, conn)
	defer p.relayed.CompareAndDelete(source, conn)
	return splice(ctx, conn, nats, func() error {
		_, err := io.Copy(nats, conn)
		return err
	})
}

// routeConn is a peer's connection to the mesh port.
type routeConn struct {
	*peerlimit.PendingConn
	certified atomic.Bool
}

// Write marks the connection as authenticated on the first write after the peer's certificate was
// accepted. Acceptance alone is not enough, because crypto/tls checks the certificate before the
// peer proves that it has the private key. If the proof succeeds, the nats-server's next write
// comes after it. If the proof fails, the next write is a TLS alert, and the nats-server then
// closes the connection.
func (c *routeConn) Write(p []byte) (int, error) {
	if c.certified.CompareAndSwap(true, false) {
		c.Authenticated()
	}
	return c.PendingConn.Write(p)
}

// serveRoutes relays the listener's connections until stop is called, which closes the listener.
func (m *Mesh) serveRoutes(ln net.Listener, port *routePort, natsAddress string) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() {
		_ = m.serve(ctx, m.Pending.Listener(ln), func(ctx context.Context, conn net.Conn) error { // ends only with ctx
			return port.relay(ctx, conn.(*peerlimit.PendingConn), natsAddress)
		})
	})
	return func() { cancel(); serving.Wait() }
}
