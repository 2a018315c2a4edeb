package backendtest

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
)

// serve handles connections on a loopback port until the test ends, and returns the address.
func serve(t testing.TB, handle func(net.Conn)) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var handlers sync.WaitGroup
	handlers.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			handlers.Go(func() {
				defer conn.Close()
				defer context.AfterFunc(t.Context(), func() { conn.Close() })()
				handle(conn)
			})
		}
	})
	t.Cleanup(func() {
		listener.Close()
		handlers.Wait()
	})
	return listener.Addr().String()
}

// Proxy forwards TCP connections and injects faults.
type Proxy struct {
	Address string
	// CutAfter counts down the forwarded bytes. The connection that takes it to zero is closed.
	CutAfter atomic.Int64
	// Discard drops all data.
	Discard atomic.Bool
}

func newProxy(t testing.TB, address string) *Proxy {
	p := &Proxy{}
	p.Address = serve(t, func(client net.Conn) {
		server, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		var responses sync.WaitGroup
		responses.Go(func() { p.forward(client, server) })
		p.forward(server, client)
		responses.Wait()
	})
	return p
}

func (p *Proxy) forward(to io.WriteCloser, from io.ReadCloser) {
	defer to.Close()
	defer from.Close()
	for buf := make([]byte, 32<<10); ; {
		n, err := from.Read(buf)
		if left := p.CutAfter.Add(-int64(n)); err != nil || left <= 0 && left+int64(n) > 0 {
			return
		}
		if !p.Discard.Load() {
			_, _ = to.Write(buf[:n]) // The other direction notices a failure.
		}
	}
}
