package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/fairshare"
	"github.com/argon-cluster/argon/internal/host/splice"
	"github.com/argon-cluster/argon/internal/host/tcpmem"
)

// Publication is the desired state of one published port: traffic to Port on any server's address
// is forwarded to the machine.
type Publication struct {
	Port    uint16
	Target  Target
	Machine string // the machine's name, for messages
	Project string // the machine's project; empty for the default project
	// Address restricts the addresses on which the port is opened. See [Binds].
	Address netip.Addr `json:",omitzero"`
	// Loopback allows the port to be opened on loopback addresses.
	Loopback bool `json:",omitempty"`
	// PreserveClientIP makes connections to the guest come from the client's address.
	PreserveClientIP bool `json:",omitempty"`
	// ServerID is the server that runs the machine, or empty if it is not running.
	ServerID string
	// Placement identifies one run of the machine, and changes when the machine is started again.
	// Open connections are closed when it changes.
	Placement uint64
	// Unhealthy marks a backend that is tried only after the healthy backends of the same port. A
	// port that is published by an app has one Publication, and so one backend, per instance.
	Unhealthy bool
	// Starting marks a backend that is starting or restarting. If no backend of the port is reachable,
	// a new TCP connection waits for it.
	Starting bool
}

// sameBackend reports whether two publications forward to the same guest.
func (p Publication) sameBackend(o Publication) bool {
	return p.Target == o.Target && p.ServerID == o.ServerID && p.Placement == o.Placement
}

// Options configures Ports.
type Options struct {
	// Address is this server's address. Ports are also opened on the host's other addresses, unless it
	// is a loopback address: the servers of a development cluster share one host.
	Address  string
	ServerID string
	// Host may be nil, in which case ports are opened only on Address.
	Host Host
	// Published returns the current publications, and a channel that is closed when they may have
	// changed.
	Published func() ([]Publication, <-chan struct{})
	// LocalPort returns the loopback address that the hypervisor forwards to a local guest's port.
	LocalPort func(Target) (address string, ok bool)
	// Dial opens a connection to another server's data port with [ALPN].
	Dial func(ctx context.Context, serverID string) (net.Conn, error)
	// Busy is called once with the error when listening on a port starts to fail. It is called with
	// nil when listening later succeeds or the port is unpublished.
	Busy func(Publication, error)
	Log  *slog.Logger
	// Rate returns the bandwidth limit of a machine's published ports, in bytes per second in each
	// direction. Zero means no limit. If Rate is nil, no machine has a limit.
	Rate func(machineID string) uint64
	// MaxConns limits concurrent connections. It applies separately to the client connections that
	// this server accepts and to the tunnels that other servers open to this server. A further
	// connection displaces one of the project, port or client that has the most.
	MaxConns int
	// Sockets limits the kernel memory of all TCP connections. The caller runs it.
	Sockets *tcpmem.Budget
	// RetryAfter is the delay before retrying a port that was in use.
	RetryAfter time.Duration
	// Listen defaults to net.ListenConfig.Listen. Tests replace it.
	Listen func(ctx context.Context, network, address string) (net.Listener, error)
}

// Ports serves the published ports of one server.
type Ports struct {
	o                   Options
	accepted, tunnelled *slots
	rates               rates
	// newFlows maps a project to the *rate.Limiter for flowsPerSecond.
	newFlows sync.Map
	// flowEnds has a *flowEnd as a key for each end of each UDP flow.
	flowEnds sync.Map
	// addresses holds the host's addresses. Only Run uses it.
	addresses []netip.Addr
	// targets holds what the publications say of each guest's port.
	targets atomic.Pointer[map[Target]targetOptions]

	mu        sync.Mutex
	listeners map[portKey]*listener
	// sockets counts the open listeners.
	sockets, maxSockets uint64
}

// portKey identifies a published port. TCP and UDP have separate port numbers.
type portKey struct {
	port uint16
	udp  bool
	// address is the address to listen on. The zero value means Options.Address.
	address netip.Addr
}

// NewPorts returns a Ports. MaxConns defaults to 4096 and RetryAfter to 2 seconds.
func NewPorts(o Options) *Ports {
	o.MaxConns = cmp.Or(o.MaxConns, 4096)
	o.RetryAfter = cmp.Or(o.RetryAfter, 2*time.Second)
	if o.Host == nil {
		o.Host = plainHost{}
	}
	if o.Listen == nil {
		o.Listen = o.Host.ListenConfig().Listen
	}
	return &Ports{
		o:          o,
		accepted:   fairshare.New[any](o.MaxConns),
		tunnelled:  fairshare.New[any](o.MaxConns),
		rates:      rates{limit: o.Rate},
		listeners:  map[portKey]*listener{},
		maxSockets: socketLimit(),
	}
}

// socketLimit returns the maximum number of listeners. They must not take the file descriptors and
// the memory that the daemon needs to renew its lease.
func socketLimit() uint64 {
	const most = 1 << 14
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		return most
	}
	return min(most, files.Cur/4)
}

// Run reconciles the listeners with the published ports until ctx is done, and then closes all
// connections.
func (p *Ports) Run(ctx context.Context) error {
	defer p.reconcile(ctx, nil)
	addressesChanged, stop, err := p.o.Host.WatchAddresses()
	if err != nil {
		return err
	}
	defer stop()
	p.readAddresses()
	for {
		published, changed := p.o.Published()
		var retry <-chan time.Time
		if !p.reconcile(ctx, published) {
			retry = time.After(p.o.RetryAfter)
		}
		select {
		case <-changed:
		case <-addressesChanged:
			p.readAddresses()
		case <-retry:
		case <-ctx.Done():
			return nil
		}
	}
}

// reconcile opens and closes listeners, and reports whether every published port is open.
func (p *Ports) reconcile(ctx context.Context, published []Publication) bool {
	want := map[portKey][]Publication{}
	for _, pub := range published {
		for _, pub.Address = range listenAddresses(pub.Address, p.o.Address, p.addresses) {
			if pub.Address.IsLoopback() && !pub.Loopback {
				continue
			}
			at := portKey{pub.Port, pub.Target.UDP, pub.Address}
			want[at] = append(want[at], pub)
		}
	}
	p.setTargets(published)
	p.mu.Lock()
	defer p.mu.Unlock()
	for port, l := range p.listeners {
		if _, ok := want[port]; !ok {
			l.close()
			l.clearBusy()
			delete(p.listeners, port)
		}
	}
	good := true
	for port, pubs := range want {
		l := p.listeners[port]
		if l == nil {
			l = &listener{ports: p}
			p.listeners[port] = l
		}
		l.setBackends(pubs)
		good = l.open(ctx) && good
	}
	return good
}

// listener serves one published port. The fields after mu are guarded by mu, and are shared with
// the connections' goroutines. The other fields are used only by Ports.reconcile.
type listener struct {
	ports        *Ports
	socket       io.Closer // nil if the port is not open
	reportedBusy bool      // whether Options.Busy was called with an error
	cancel       context.CancelFunc
	done         sync.WaitGroup

	// pub is any one of the publications in pubs. It is used in messages.
	pub Publication

	mu sync.Mutex
	// pubs holds the port's publications, and next is the round-robin position.
	pubs  []Publication
	next  int
	conns map[*forwardedConn]struct{}
}

// forwardedConn is one accepted connection.
type forwardedConn struct {
	to     Publication
	cancel context.CancelFunc
}

// setBackends directs new connections to the current location of the machine or app instances, and
// closes connections to backends that are gone.
func (l *listener) setBackends(pubs []Publication) {
	l.pub = pubs[0]
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pubs = pubs
	for c := range l.conns {
		if !slices.ContainsFunc(pubs, c.to.sameBackend) {
			c.cancel()
		}
	}
}

// candidates returns the backends to try for a new connection, in round-robin order with unhealthy
// backends last.
func (l *listener) candidates() []Publication {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.next++
	at := l.next % len(l.pubs)
	list := slices.Concat(l.pubs[at:], l.pubs[:at])
	slices.SortStableFunc(list, func(a, b Publication) int {
		switch {
		case a.Unhealthy == b.Unhealthy:
			return 0
		case a.Unhealthy:
			return 1
		}
		return -1
	})
	return list
}

func (l *listener) open(ctx context.Context) bool {
	if l.socket != nil {
		return true
	}
	o := &l.ports.o
	address := net.JoinHostPort(o.Address, strconv.Itoa(int(l.pub.Port)))
	if l.pub.Address.IsValid() {
		address = netip.AddrPortFrom(l.pub.Address, l.pub.Port).String()
	}
	socket, serve, err := l.listen(ctx, address)
	if err != nil {
		if !l.reportedBusy && ctx.Err() == nil {
			l.reportedBusy = true
			o.Log.Warn("failed to listen on published port", "machine", l.pub.Machine, "port", l.pub.Port, "err", err)
			o.Busy(l.pub, err)
		}
		return false
	}
	l.socket = socket
	l.ports.sockets++
	l.clearBusy()
	ctx, l.cancel = context.WithCancel(ctx)
	l.done.Go(func() { serve(ctx) })
	return true
}

func (l *listener) listen(ctx context.Context, address string) (io.Closer, func(context.Context), error) {
	if l.ports.sockets >= l.ports.maxSockets {
		return nil, nil, fmt.Errorf("the server has reached its limit of %d sockets for published ports", l.ports.maxSockets)
	}
	if l.pub.Target.UDP {
		conn, err := l.ports.o.Host.ListenConfig().ListenPacket(ctx, "udp", address)
		return conn, func(ctx context.Context) { l.servePackets(ctx, conn) }, err
	}
	ln, err := l.ports.o.Listen(ctx, "tcp", address)
	return ln, func(ctx context.Context) { l.serve(ctx, ln) }, err
}

// clearBusy tells Options.Busy that the port is available again, if the port was previously
// reported as in use.
func (l *listener) clearBusy() {
	if l.reportedBusy {
		l.reportedBusy = false
		l.ports.o.Busy(l.pub, nil)
	}
}

func (l *listener) close() {
	if l.socket == nil {
		return
	}
	_ = l.socket.Close()
	l.cancel()
	l.done.Wait()
	l.socket = nil
	l.ports.sockets--
}

func (l *listener) serve(ctx context.Context, ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			l.ports.o.Log.Warn("failed to accept connection on published port", "port", l.pub.Port, "err", err)
			if backoff.Sleep(ctx, backoff.AcceptPause) != nil {
				return
			}
			continue
		}
		ctx, release := l.admit(ctx, conn.RemoteAddr())
		l.done.Go(func() {
			defer release()
			l.forward(ctx, l.ports.o.Sockets.Add(conn))
		})
	}
}

// forward serves one accepted connection until it ends or the machine moves.
func (l *listener) forward(ctx context.Context, conn net.Conn) {
	ctx, guest, end := l.awaitBackend(ctx, conn.RemoteAddr())
	if guest == nil {
		splice.Reset(conn)
		return
	}
	defer end()
	tolerateOutages(conn, guest)
	splice.Join(ctx, conn, guest)
}

// dialBackend connects to one of the port's backends. The returned connection is nil if no backend
// is reachable. The returned context is canceled when the chosen backend is removed. The caller
// must call the returned function when the connection ends.
func (l *listener) dialBackend(ctx context.Context, client net.Addr) (_ context.Context, guest net.Conn, end func()) {
	for _, pub := range l.candidates() {
		connCtx, end := l.track(ctx, pub)
		guest, err := l.ports.dial(connCtx, pub, client)
		if err == nil {
			return connCtx, guest, end
		}
		end()
		l.ports.o.Log.Debug("published port backend is unreachable", "machine", pub.Machine, "port", pub.Port, "err", err)
	}
	return nil, nil, nil
}

// track registers a connection to a backend, and returns a context that is canceled when the
// backend is removed. The caller must call the returned function when the connection ends.
func (l *listener) track(ctx context.Context, to Publication) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancel(ctx)
	c := &forwardedConn{to, cancel}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns == nil {
		l.conns = map[*forwardedConn]struct{}{}
	}
	l.conns[c] = struct{}{}
	if !slices.ContainsFunc(l.pubs, to.sameBackend) { // the backend was just removed
		cancel()
	}
	return ctx, func() {
		cancel()
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.conns, c)
	}
}

// Dial connects to a guest's port on a server. It does not need Run.
func (p *Ports) Dial(ctx context.Context, serverID string, t Target) (net.Conn, error) {
	return p.dial(ctx, Publication{ServerID: serverID, Target: t}, nil)
}

// dial connects to the guest, locally or through a tunnel.
func (p *Ports) dial(ctx context.Context, pub Publication, client net.Addr) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	r := p.requestFor(pub, client)
	switch pub.ServerID {
	case "":
		return nil, fmt.Errorf("machine %s is not running", pub.Machine)
	case p.o.ServerID:
		return p.dialLocal(ctx, r)
	}
	conn, err := p.o.Dial(ctx, pub.ServerID)
	if err != nil {
		return nil, err
	}
	skipTimeWait(conn)
	p.countTunnel(conn)
	if err := openTunnel(ctx, conn, r); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

func (p *Ports) dialLocal(ctx context.Context, t request) (net.Conn, error) {
	address, ok := p.o.LocalPort(t.Target)
	if !ok {
		return nil, fmt.Errorf("machine %s: port %d is not forwarded on this server", t.MachineID, t.GuestPort)
	}
	conn, err := p.dialer(t, address).DialContext(ctx, t.network(), address)
	if err != nil {
		return nil, err
	}
	if tcp := tcpSocket(conn); tcp != nil {
		tcpmem.LimitWindow(tcp)
	}
	// The connection outlives the dial context.
	return p.rates.wrap(context.WithoutCancel(ctx), t.MachineID, p.o.Sockets.Add(conn)), nil
}

// ServeTunnel serves a tunnel opened by another server until the tunnel ends or ctx is done, and
// closes conn. The caller must have verified that the peer is a server in this cluster.
func (p *Ports) ServeTunnel(ctx context.Context, conn net.Conn) {
	if err := p.serveTunnel(ctx, conn); err != nil {
		p.o.Log.Debug("rejected port tunnel", "err", err)
		_ = conn.Close()
	}
}

// serveTunnel returns an error if it could not connect the tunnel to a guest.
func (p *Ports) serveTunnel(ctx context.Context, conn net.Conn) error {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(headerTimeout)); err != nil {
		return err
	}
	r, err := readRequest(conn)
	if stop(); err != nil { // From here on, a close must not look like the end of the guest's data.
		return err
	}
	ctx, release := admit(ctx, p.tunnelled, p.optionsOf(r.Target).project, r)
	defer release()
	guest, err := p.acceptTunnel(ctx, conn, r)
	if err != nil {
		return err
	}
	p.countTunnel(conn)
	tolerateOutages(conn, guest)
	if r.UDP {
		p.spliceFlow(ctx, packetsOf(conn), guest)
	} else {
		splice.Join(ctx, conn, guest)
	}
	return nil
}

// acceptTunnel connects to the guest, and answers the tunnel's request.
func (p *Ports) acceptTunnel(ctx context.Context, conn net.Conn, r request) (guest net.Conn, err error) {
	answer := func(b byte) error {
		_, err := conn.Write([]byte{b})
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	if guest, err = p.dialLocal(ctx, r); err != nil {
		return nil, errors.Join(err, answer(tunnelNotFound))
	}
	if err := errors.Join(answer(tunnelReady), conn.SetDeadline(time.Time{})); err != nil {
		_ = guest.Close()
		return nil, err
	}
	return guest, nil
}
