package multipath

import (
	"cmp"
	"context"
	"errors"
	"net"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// headStart is how long a dial waits for the preferred address before it also tries the other one,
// as in Happy Eyeballs (RFC 8305, section 5).
const headStart = 150 * time.Millisecond

// HostPort joins an address and a port. It returns an empty string if the address is empty.
func HostPort(address string, port uint32) string {
	if address == "" {
		return ""
	}
	return net.JoinHostPort(address, strconv.Itoa(int(port)))
}

func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// Dial connects to a server at the host:port of its main address, or else at the other host:port,
// and tracks the connection. If other is empty, it defaults to Alternate(address). If both dials
// fail, Dial returns the first error. A nil Monitor dials only the main address.
func (m *Monitor) Dial(ctx context.Context, address, other string) (net.Conn, error) {
	if m == nil {
		return dialTCP(ctx, address)
	}
	r := route{address, cmp.Or(other, m.Alternate(address))}
	if m.Failed(r.address, r.other) {
		r = route{r.other, r.address}
	}
	won := m.race(ctx, r)
	if won.err == nil {
		m.Track(won.conn, won.address, won.other)
	}
	return won.conn, won.err
}

// attempt is the outcome of dialing a route's first address.
type attempt struct {
	route
	conn net.Conn
	err  error
}

// race dials a route's first address, and the other one too if the first fails or is slow. After a
// refusal, the remaining dial gets only one more head start: the daemon is probably restarting, and
// a silent address must not delay the caller's next attempt.
func (m *Monitor) race(ctx context.Context, r route) attempt {
	if r.other == "" {
		conn, err := m.dial(ctx, r.address)
		return attempt{r, conn, err}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, untried, running := make(chan attempt), []route{r, {r.other, r.address}}, 0
	startNext := func() {
		if len(untried) == 0 || ctx.Err() != nil {
			return
		}
		next := untried[0]
		untried, running = untried[1:], running+1
		go func() {
			conn, err := m.dial(ctx, next.address)
			results <- attempt{next, conn, err}
		}()
	}
	startNext()
	best := attempt{err: ctx.Err()}
	var giveUp <-chan time.Time
	for slow := time.After(headStart); running > 0; {
		select {
		case <-slow:
		case <-giveUp:
			cancel()
		case a := <-results:
			running--
			if best = better(best, a); a.err == nil {
				cancel()
			} else if errors.Is(a.err, syscall.ECONNREFUSED) {
				giveUp = time.After(headStart)
			}
		}
		startNext()
	}
	return best
}

// better returns the first attempt that succeeded, or else the first that failed. It closes a
// surplus connection. The earlier attempt is zero if there was none.
func better(earlier, later attempt) attempt {
	switch {
	case earlier.conn != nil && later.conn != nil:
		_ = later.conn.Close() // No data was sent.
	case later.conn != nil, earlier.address == "":
		return later
	}
	return earlier
}

// Track makes a TCP connection to the host:port in address subject to failover. The other argument
// is the same port at the server's other address, or empty. The caller still owns the connection,
// and reads and writes it directly.
func (m *Monitor) Track(conn net.Conn, address, other string) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return // The connection is closed.
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.conns = append(m.conns, &tracked{route{address, other}, raw})
	m.wakeUp()
}

// tracked is a connection to the first address of its route.
type tracked struct {
	route
	raw syscall.RawConn
}

// info returns the kernel's state of the connection, unless its owner has closed it.
func (c *tracked) info() (info *unix.TCPInfo, open bool) {
	var err error
	closed := c.raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) })
	return info, closed == nil && err == nil
}

// receiving reports whether a packet arrived on the connection while its address was probed.
func (c *tracked) receiving() bool {
	info, open := c.info()
	return open && !Quiet(info)
}

// abort makes the connection's reads and writes fail. Closing it then discards the unsent data,
// which would otherwise be delivered when the network returns.
func (c *tracked) abort() {
	_ = c.raw.Control(func(fd uintptr) { // The calls fail only if the connection has ended.
		_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		_ = unix.Shutdown(int(fd), unix.SHUT_RDWR)
	})
}

// Quiet reports whether a connection has received nothing for as long as it takes an address to
// fail its probes.
func Quiet(info *unix.TCPInfo) bool {
	return milliseconds(min(info.Last_ack_recv, info.Last_data_recv)) >= silence
}

// stalled reports whether the peer's kernel is late in acknowledging data or keepalives. Probes
// also counts the attempts to send while there is no route.
func stalled(info *unix.TCPInfo) bool {
	waiting := milliseconds(min(info.Last_ack_recv, info.Last_data_sent))
	return info.Retransmits > 0 || info.Probes > 0 || info.Unacked > 0 && waiting >= scanInterval
}

func milliseconds(n uint32) time.Duration { return time.Duration(n) * time.Millisecond }
