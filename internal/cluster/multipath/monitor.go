package multipath

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// scanInterval is how often the connections are checked for unacknowledged data.
	scanInterval = 100 * time.Millisecond
	// probeTimeout is the timeout for one TCP handshake, which the peer's kernel completes however
	// busy its daemon or disk is. An address fails after probeRounds timeouts in a row.
	probeTimeout = 125 * time.Millisecond
	probeRounds  = 2
	// silence is the minimum time for which a failed address has not responded.
	silence = probeRounds * probeTimeout
	// failureMemory is how long new connections try a failed address last.
	failureMemory = 10 * time.Second
)

// route is one port of a server at both of its addresses, each in host:port form. The ports of a
// server fail independently, because a firewall may open only some of them on one network.
type route struct{ address, other string }

// Monitor chooses between the addresses of other servers, and holds this server's data address. It
// is safe for concurrent use. Connections fail over only while Run is running.
type Monitor struct {
	log *slog.Logger
	// dial opens a TCP connection. Tests replace it.
	dial func(ctx context.Context, address string) (net.Conn, error)
	// wake tells Run about a new connection, address or suspect.
	wake chan struct{}

	mu  sync.Mutex
	own string
	// dataAddresses maps the main address of a server to its data address.
	dataAddresses map[string]string
	changed       chan struct{}
	conns         []*tracked
	// suspects holds the routes to probe. The value is true once the probe has started.
	suspects map[route]bool
	// failed holds the time at which each route's first address last failed its probes.
	failed map[route]time.Time
}

// NewMonitor returns a Monitor that knows no data addresses.
func NewMonitor(log *slog.Logger) *Monitor {
	return &Monitor{
		log: log, dial: dialTCP, wake: make(chan struct{}, 1), changed: make(chan struct{}),
		suspects: map[route]bool{}, failed: map[route]time.Time{},
	}
}

// SetAddresses sets this server's data address, which may be empty, and the data addresses of the
// servers that may run etcd, keyed by their main addresses. It takes ownership of the map.
func (m *Monitor) SetAddresses(own string, dataAddresses map[string]string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if own != m.own || !maps.Equal(dataAddresses, m.dataAddresses) {
		m.own, m.dataAddresses = own, dataAddresses
		m.notifyLocked()
	}
}

// Changed returns a channel that is closed when an address changes or fails.
func (m *Monitor) Changed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changed
}

func (m *Monitor) notifyLocked() {
	close(m.changed)
	m.changed = make(chan struct{})
	m.wakeUp()
}

func (m *Monitor) wakeUp() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// Alternate returns the host:port on the data network that corresponds to a host:port with a
// server's main address. It returns an empty string if SetAddresses gave none.
func (m *Monitor) Alternate(address string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.alternateLocked(address)
}

func (m *Monitor) alternateLocked(address string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil || m.dataAddresses[host] == "" {
		return ""
	}
	return net.JoinHostPort(m.dataAddresses[host], port)
}

// Failed reports whether a host:port has recently failed while the same port responded at the
// server's other address.
func (m *Monitor) Failed(address, other string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.failedLocked(route{address, other})
}

func (m *Monitor) failedLocked(r route) bool {
	at, ok := m.failed[r]
	return ok && time.Since(at) < failureMemory
}

// Suspect asks for a probe of one port at both addresses of a server. It is needed for connections
// that only receive, because they never have unacknowledged data.
func (m *Monitor) Suspect(address, other string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.suspectLocked(route{address, other})
}

func (m *Monitor) suspectLocked(r route) {
	r = route{min(r.address, r.other), max(r.address, r.other)} // A probe covers both addresses.
	if _, ok := m.suspects[r]; !ok && r.address != "" {
		m.suspects[r] = false
		m.wakeUp()
	}
}

// Run watches the connections and probes suspect addresses until ctx is done. It sleeps while no
// connection has an alternate address.
func (m *Monitor) Run(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	var tick <-chan time.Time
	for {
		if tick == nil && m.scan() {
			tick = time.After(backoff.UntilNextTick(scanInterval))
		}
		for _, r := range m.takeSuspects() {
			probes.Go(func() { m.check(ctx, r) })
		}
		select {
		case <-tick:
			tick = nil
		case <-m.wake:
		case <-ctx.Done():
			return
		}
	}
}

// scan forgets closed connections and suspects the routes of stalled ones. It reports whether any
// connection has an alternate address.
func (m *Monitor) scan() (redundant bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.updateRoutesLocked()
	m.conns = slices.DeleteFunc(m.conns, func(c *tracked) bool {
		info, open := c.info()
		if open && c.other != "" {
			redundant = true
			if stalled(info) {
				m.suspectLocked(c.route)
			}
		}
		return !open
	})
	return redundant
}

// updateRoutesLocked applies the data addresses that have become known, or have changed, since the
// connections were opened.
func (m *Monitor) updateRoutesLocked() {
	for _, c := range m.conns {
		c.other = cmp.Or(m.alternateLocked(c.address), c.other)
	}
}

// takeSuspects returns the suspect routes that are not being probed yet.
func (m *Monitor) takeSuspects() (routes []route) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for r, started := range m.suspects {
		if !started {
			m.suspects[r] = true
			routes = append(routes, r)
		}
	}
	return routes
}

// check probes a route, and fails over if exactly one of its addresses responds.
func (m *Monitor) check(ctx context.Context, r route) {
	result := m.Probe(ctx, r.address, r.other, probeTimeout)
	m.mu.Lock()
	defer m.mu.Unlock()
	defer delete(m.suspects, r)
	if ctx.Err() != nil {
		return
	}
	reverse := route{r.other, r.address}
	switch result {
	case BothUp:
		m.recoverLocked(r)
		m.recoverLocked(reverse)
	case AddressDown:
		m.failLocked(r)
	case OtherDown:
		m.failLocked(reverse)
	}
}

// Verdict is the result of probing both addresses of a server.
type Verdict int

const (
	// Inconclusive means that neither address is a replacement for the other.
	Inconclusive Verdict = iota
	// BothUp means that both addresses accept connections.
	BothUp
	// AddressDown means that only the other address accepts connections.
	AddressDown
	// OtherDown means that only the first address accepts connections.
	OtherDown
)

// Probe tests one port at both addresses of a server, each in host:port form. An address is down if
// it repeatedly misses the timeout for a TCP handshake. Probe does not affect any connection.
func (m *Monitor) Probe(ctx context.Context, address, other string, timeout time.Duration) Verdict {
	r := route{address, other}
	result := m.probeOnce(ctx, r, timeout)
	for range probeRounds - 1 {
		if result != BothUp && result != Inconclusive && m.probeOnce(ctx, r, timeout) != result {
			result = Inconclusive
		}
	}
	return result
}

// probeOnce opens a TCP connection to both addresses of a route at the same time.
func (m *Monitor) probeOnce(ctx context.Context, r route, timeout time.Duration) Verdict {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var errs [2]error
	var both sync.WaitGroup
	for i, address := range []string{r.address, r.other} {
		both.Go(func() {
			var conn net.Conn
			if conn, errs[i] = m.dial(ctx, address); errs[i] == nil {
				_ = conn.Close() // No data was sent.
			}
		})
	}
	both.Wait()
	switch {
	case errs[0] == nil && errs[1] == nil:
		return BothUp
	case errors.Is(errors.Join(errs[:]...), syscall.ECONNREFUSED): // The network delivered the refusal.
		return Inconclusive
	case errs[1] == nil:
		return AddressDown
	case errs[0] == nil:
		return OtherDown
	}
	return Inconclusive
}

// failLocked records that a route's first address is unreachable, and aborts the connections to it.
// It does nothing if one of them still receives packets: the probes were then lost to congestion.
func (m *Monitor) failLocked(r route) {
	m.updateRoutesLocked()
	if slices.ContainsFunc(m.conns, func(c *tracked) bool { return c.route == r && c.receiving() }) {
		return
	}
	m.conns = slices.DeleteFunc(m.conns, func(c *tracked) bool {
		if c.route == r {
			c.abort()
		}
		return c.route == r
	})
	m.recoverLocked(route{r.other, r.address})
	known := m.failedLocked(r)
	maps.DeleteFunc(m.failed, func(old route, _ time.Time) bool { return !m.failedLocked(old) })
	m.failed[r] = time.Now()
	if known {
		return
	}
	m.log.Warn("server address is unreachable; using its other address", "address", r.address, "other", r.other)
	m.notifyLocked()
	// A whole network may have failed. Probe the other routes now, so that a request that is retried
	// at one server after another does not have to wait for each of them.
	for _, c := range m.conns {
		m.suspectLocked(c.route)
	}
}

// recoverLocked records that a route's first address accepts connections.
func (m *Monitor) recoverLocked(r route) {
	if _, ok := m.failed[r]; ok {
		delete(m.failed, r)
		m.log.Info("server address is reachable again", "address", r.address)
	}
}
