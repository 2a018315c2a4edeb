package proxy

import (
	"context"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// An unfinished header of 64 KiB with short fields takes 1 MiB, so the number of connections does not limit the memory.
func TestMemoryIsTakenFromTheHeaviestClient(t *testing.T) {
	runtime.GC()
	limit := liveBytes() + 64<<20
	quiet, flooded := newFairShare[netip.Prefix](maxConnections), newFairShare[netip.Prefix](maxConnections)
	quiet.admit(netip.MustParsePrefix("192.0.2.1/32"), func() { t.Error("a modest client was disconnected") })
	for range 128 {
		var header atomic.Pointer[[1 << 20]byte]
		header.Store(new([1 << 20]byte))
		flooded.admit(netip.MustParsePrefix("192.0.2.2/32"), func() { header.Store(nil) })
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var limiting sync.WaitGroup
	defer limiting.Wait()
	defer cancel()
	limiting.Go(func() { limitMemory(ctx, limit, newFairShare[Backend](1), quiet, flooded) })
	for runtime.GC(); liveBytes() > limit; time.Sleep(memoryInterval) {
		if ctx.Err() != nil {
			t.Fatalf("%d MiB are in use, want at most %d", liveBytes()>>20, limit>>20)
		}
	}
}

func TestMemoryIsTakenFromABackendThatDoesNotRead(t *testing.T) {
	runtime.GC()
	limit := liveBytes() + 32<<20
	near, far := net.Pipe()
	defer far.Close()
	d := dialer{func(context.Context, Backend) (net.Conn, error) { return near, nil }, newFairShare[Backend](maxRequests)}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var limiting sync.WaitGroup
	defer limiting.Wait()
	defer cancel()
	conn := must(newBackend(Backend{}, d).http2.DialContext(ctx, "", ""))
	defer context.AfterFunc(ctx, func() { _ = far.Close() })()
	limiting.Go(func() { limitMemory(ctx, limit, d.writers) })
	if _, err := conn.Write(make([]byte, 256<<20)); err == nil || ctx.Err() != nil {
		t.Errorf("the write ended with %v, and the test with %v", err, ctx.Err())
	}
}
