package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"
)

// Short header fields take many times their size in memory, and a client can send them without ever finishing a request.
func TestUnfinishedHeadersCannotExhaustMemory(t *testing.T) {
	var header strings.Builder
	header.WriteString("GET / HTTP/1.1\r\n")
	for i := 0; header.Len() < maxHeaderBytes; i++ {
		fmt.Fprintf(&header, "%x:\n", i)
	}
	config := must(json.Marshal(newWorld(t).front.config))
	p, ln := must(New(config, t.TempDir(), slog.New(slog.DiscardHandler))), listen()
	runtime.GC()
	p.memoryLimit = liveBytes() + 64<<20
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { p.Serve(ctx, Listeners{HTTP: ln}) })

	closed := make(chan struct{})
	notify := sync.OnceFunc(func() { close(closed) })
	// The proxy closes every connection after headerTimeout, which must not count.
	deadline := time.Now().Add(headerTimeout)
	for range 256 {
		conn := must(net.Dial("tcp", ln.Addr().String()))
		defer conn.Close()
		running.Go(func() {
			_, _ = io.WriteString(conn, header.String()) // It fails after an eviction.
			_, _ = io.Copy(io.Discard, conn)
			if time.Now().Before(deadline) {
				notify()
			}
		})
	}
	for time.Now().Before(deadline) {
		runtime.GC() // The proxy's own process has a memory limit that causes collections.
		select {
		case <-closed:
			return
		case <-time.After(memoryInterval):
		}
	}
	t.Error("no connection was closed")
}
