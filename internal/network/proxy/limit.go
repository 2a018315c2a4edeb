package proxy

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"runtime"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// These limits bound what clients can make a proxy hold.
const (
	// maxConnections applies to each port.
	maxConnections = 8192
	maxRequests    = 8192
	// maxGRPCConnections applies to the connections to backends. A hostile one can cost 250 KiB.
	maxGRPCConnections = 2048
	// maxTunnels applies to a relay, and includes idle connections.
	maxTunnels     = 16384
	maxHeaderBytes = 64 << 10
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

// evictionSample is the number of slots among which a full fairShare chooses its victim. If one client has half of the
// slots, another client is the victim once in 65,536 times.
const evictionSample = 16

// fairShare divides a fixed number of slots among clients. It never refuses a client, because slow clients could then lock
// out all others. Instead, it takes a slot from a client that has many. It is safe for concurrent use.
type fairShare[K comparable] struct {
	limit int

	mu    sync.Mutex
	slots []*slot[K]
	held  map[K]int
}

type slot[K comparable] struct {
	client K
	evict  func()
	// index is the position in fairShare.slots, or -1 after the release.
	index int
}

func newFairShare[K comparable](limit int) *fairShare[K] {
	return &fairShare[K]{limit: limit, held: map[K]int{}}
}

// admit gives a client a slot until release is called, or until the slot is taken away with evict. Release may be
// called repeatedly.
func (f *fairShare[K]) admit(client K, evict func()) (release func()) {
	s := &slot[K]{client: client, evict: evict}
	if victim := f.add(s); victim != nil {
		victim.evict()
	}
	return func() { f.release(s) }
}

func (f *fairShare[K]) add(s *slot[K]) (victim *slot[K]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.slots) >= f.limit {
		victim = f.sample()
		f.remove(victim)
	}
	s.index, f.slots = len(f.slots), append(f.slots, s)
	f.held[s.client]++
	return victim
}

// sample returns a slot of a client that has many. The caller holds mu, and a slot must be in use.
func (f *fairShare[K]) sample() (victim *slot[K]) {
	for range evictionSample {
		if other := f.slots[rand.IntN(len(f.slots))]; victim == nil || f.held[other.client] > f.held[victim.client] {
			victim = other
		}
	}
	return victim
}

// evictable is a fairShare with any kind of client.
type evictable interface {
	// heaviest chooses a client that has many slots. It returns their number, which is zero if no slot is in use, and a function
	// that takes one of them away.
	heaviest() (held int, evict func())
}

func (f *fairShare[K]) heaviest() (held int, evict func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.slots) == 0 {
		return 0, nil
	}
	s := f.sample()
	return f.held[s.client], func() {
		f.release(s)
		s.evict()
	}
}

func (f *fairShare[K]) release(s *slot[K]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.remove(s)
}

func (f *fairShare[K]) remove(s *slot[K]) {
	if s.index < 0 {
		return
	}
	last := len(f.slots) - 1
	f.slots[s.index], f.slots[last].index = f.slots[last], s.index
	f.slots[last], f.slots, s.index = nil, f.slots[:last], -1
	if f.held[s.client]--; f.held[s.client] == 0 {
		delete(f.held, s.client)
	}
}

// limitMemory closes connections while the live heap exceeds limit: first those of the backends that a write is waiting for,
// and then those of the clients or workloads with the most slots in any of the other shares. It returns when ctx is done.
func limitMemory(ctx context.Context, limit uint64, writers *fairShare[Backend], others ...evictable) {
	for backoff.Sleep(ctx, memoryInterval) == nil {
		excess := excessBytes(limit)
		if excess > 0 && evictHeaviest(writers.limit, writers) > 0 {
			_ = backoff.Sleep(ctx, memoryInterval) // The blocked calls need a moment to end.
			excess = excessBytes(limit)
		}
		if excess > 0 {
			evictHeaviest(1+int(excess>>21), others...) // Each eviction may free 2 MiB.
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
			if held, evict := share.heaviest(); held > most {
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

// fairListener limits its open connections with a fairShare.
type fairListener struct {
	net.Listener

	share *fairShare[netip.Prefix]
}

func (l fairListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &admittedConn{conn, l.share.admit(clientOf(conn), func() { _ = conn.Close() })}, nil
}

type admittedConn struct {
	net.Conn

	release func()
}

func (c *admittedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

func peerOf(conn net.Conn) netip.Addr {
	peer, _ := conn.RemoteAddr().(*net.TCPAddr)
	return peer.AddrPort().Addr().Unmap()
}

// clientOf returns the addresses that count as one client. An IPv6 subscriber can have a whole /48.
func clientOf(conn net.Conn) netip.Prefix {
	peer := peerOf(conn).WithZone("")
	client, _ := peer.Prefix(min(peer.BitLen(), 48))
	return client
}
