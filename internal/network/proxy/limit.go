package proxy

import (
	"context"
	"net"
	"net/netip"
	"runtime"
	"runtime/metrics"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/fairshare"
)

// These limits bound what clients can make a proxy hold.
const (
	// maxConnections applies to each port.
	maxConnections = 8192
	maxRequests    = 8192
	// maxGRPCConnections applies to the connections to backends. A hostile one can cost 250 KiB.
	maxGRPCConnections = 2048
	// maxTunnels applies to a relay, and includes idle connections.
	maxTunnels = 16384
	// safeTunnels take less than half of maxLiveBytes, because no peer can make a tunnel cost more than about 120 KiB.
	safeTunnels = 4096
	// maxHeaderBytes of short fields would take 2 MiB for as long as the request lasts, without maxHeaderFields.
	maxHeaderBytes, maxHeaderFields = 64 << 10, 500
	// maxLiveBytes limits the heap that is in use. The limits above do not, because a hostile connection can cost 2 MiB.
	maxLiveBytes = 1 << 30
	// memoryInterval is the time between two comparisons with maxLiveBytes.
	memoryInterval = 100 * time.Millisecond
	// receiveWindow is how much an HTTP/2 peer may send ahead.
	receiveWindow = 512 << 10
	// headerTimeout applies to the TLS handshake, and to the header of an HTTP/1 request.
	headerTimeout = 10 * time.Second
	idleTimeout   = 90 * time.Second
	// stallTimeout is how long a client may send nothing of a request's body, or acknowledge nothing of a response.
	stallTimeout = 2 * time.Minute
)

// evictable is a fairshare.Slots with any kind of client.
type evictable interface {
	Len() int
	Heaviest() (held int, evict func())
}

// limitMemory closes connections while the live heap exceeds limit: first those of the backends that a write is waiting for,
// then the tunnels beyond safeTunnels, and then those of the owners with the most slots in any of the other shares. It
// returns when ctx is done.
func limitMemory(ctx context.Context, limit uint64, writers, tunnels evictable, others ...evictable) {
	for backoff.Sleep(ctx, memoryInterval) == nil {
		excess := excessBytes(limit)
		if excess > 0 && evictHeaviest(writers.Len(), writers) > 0 {
			_ = backoff.Sleep(ctx, memoryInterval) // The blocked calls need a moment to end.
			excess = excessBytes(limit)
		}
		switch n := 1 + int(excess>>21); { // Each eviction may free 2 MiB.
		case excess == 0:
		case tunnels.Len() > safeTunnels:
			evictHeaviest(min(n, tunnels.Len()-safeTunnels), tunnels)
		default:
			evictHeaviest(n, others...)
		}
	}
}

// excessBytes returns the size of the live heap beyond limit.
func excessBytes(limit uint64) uint64 {
	if liveBytes() <= limit {
		return 0
	}
	runtime.GC() // The figure may predate the last evictions.
	runtime.GC() // A sync.Pool keeps free buffers through one collection.
	return max(liveBytes(), limit) - limit
}

// liveBytes returns the size of the heap that was in use at the last garbage collection.
func liveBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// evictHeaviest takes up to n slots from the clients that have the most in any share, and returns their number.
func evictHeaviest(n int, shares ...evictable) int {
	for evicted := range n {
		var evictVictim func()
		most := 0
		for _, share := range shares {
			if held, evict := share.Heaviest(); held > most {
				most, evictVictim = held, evict
			}
		}
		if most == 0 {
			return evicted
		}
		evictVictim()
	}
	return n
}

// fairListener limits its open connections with fair shares.
type fairListener struct {
	net.Listener

	proxy *Proxy
	share *fairshare.Slots[netip.Prefix]
}

func (l fairListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &admittedConn{conn, l.share.Admit(l.proxy.clientOf(conn), func() { _ = conn.Close() })}, nil
}

type admittedConn struct {
	net.Conn

	release func()
}

// NetConn lets splice.Reset reach the socket.
func (c *admittedConn) NetConn() net.Conn { return c.Conn }

func (c *admittedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

func peerOf(conn net.Conn) netip.Addr {
	peer, _ := conn.RemoteAddr().(*net.TCPAddr)
	return peer.AddrPort().Addr().Unmap()
}

// clientOf returns the owner of a connection's slots. A workload can have over a hundred addresses, so it counts as its server.
func (p *Proxy) clientOf(conn net.Conn) netip.Prefix {
	return fairshare.ClientOf(p.table.Load().clientAddress(peerOf(conn)))
}
