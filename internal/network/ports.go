package network

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"
)

// Publication is one published port as it should be: what comes to Port on
// every server's address goes to the machine.
type Publication struct {
	Port    uint16
	Target  Target
	Machine string // its name, for messages
	// ServerID is where the machine runs; empty: nowhere now.
	ServerID string
	// Placement tells one start of the machine from the next: connections end
	// when it changes.
	Placement uint64
	// Unwell: others of the same port are better. Several of one are copies of a program.
	Unhealthy bool
}

// leadsTo reports whether two publications lead to the same guest.
func (p Publication) leadsTo(o Publication) bool {
	return p.Target == o.Target && p.ServerID == o.ServerID && p.Placement == o.Placement
}

// Options are what Ports is made with.
type Options struct {
	// Address is the one this server listens on.
	Address  string
	ServerID string
	// Published returns what is published now, and a channel that is closed
	// when that may have changed.
	Published func() ([]Publication, <-chan struct{})
	// LocalPort finds where on 127.0.0.1 the hypervisor forwards to a guest that
	// runs here.
	LocalPort func(Target) (address string, ok bool)
	// Dial opens a connection to another server's data port with [ALPN].
	Dial func(ctx context.Context, serverID string) (net.Conn, error)
	// Busy is told when a port can not be listened on, once until it could, and with
	// nil when it can after all, or is published no more.
	Busy func(Publication, error)
	Log  *slog.Logger
	// Rate is how many bytes per second a machine's published ports may carry
	// each way; 0: no limit. nil: nobody has one.
	Rate func(machineID string) uint64
	// MaxConns bounds the connections carried at once, each way of counting:
	// those accepted here, and the tunnels served here.
	MaxConns int
	// RetryAfter is the pause before a port that was in use is tried again.
	RetryAfter time.Duration
	// Listen is net.ListenConfig's, or a test's.
	Listen func(ctx context.Context, network, address string) (net.Listener, error)
}

// Ports serves the published ports of one server.
type Ports struct {
	o         Options
	accepted  chan struct{} // one token for each accepted connection
	tunnelled chan struct{}
	rates     rates

	mu        sync.Mutex
	listeners map[door]*listener
}

// door is where a port is published: UDP has numbers of its own.
type door struct {
	port uint16
	udp  bool
}

// NewPorts fills in what Options leave open: 4096 connections, 2 s.
func NewPorts(o Options) *Ports {
	if o.MaxConns == 0 {
		o.MaxConns = 4096
	}
	if o.RetryAfter == 0 {
		o.RetryAfter = 2 * time.Second
	}
	if o.Listen == nil {
		o.Listen = new(net.ListenConfig).Listen
	}
	return &Ports{
		o:         o,
		accepted:  make(chan struct{}, o.MaxConns),
		tunnelled: make(chan struct{}, o.MaxConns),
		rates:     rates{limit: o.Rate},
		listeners: map[door]*listener{},
	}
}

// Run makes what is listened on equal to what is published, until ctx ends.
// Then all connections are closed.
func (p *Ports) Run(ctx context.Context) error {
	defer p.reconcile(ctx, nil)
	for {
		published, changed := p.o.Published()
		var retry <-chan time.Time
		if !p.reconcile(ctx, published) {
			retry = time.After(p.o.RetryAfter)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return nil
		}
	}
}

// reconcile reports whether everything is as it should be.
func (p *Ports) reconcile(ctx context.Context, published []Publication) bool {
	want := map[door][]Publication{}
	for _, pub := range published {
		at := door{pub.Port, pub.Target.UDP}
		want[at] = append(want[at], pub)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for port, l := range p.listeners {
		if _, ok := want[port]; !ok {
			l.close()
			l.repaired()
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
		l.point(pubs)
		good = l.open(ctx) && good
	}
	return good
}

// listener serves one published port. Its fields from mu on are those of its connections, too;
// the others belong to reconcile.
type listener struct {
	ports  *Ports
	socket io.Closer // nil: the port is not open
	told   bool      // that the port is in use
	cancel context.CancelFunc
	done   sync.WaitGroup

	// pub is one of pubs, for messages.
	pub Publication

	mu sync.Mutex
	// pubs are those of the port, and turn is whose turn it is.
	pubs  []Publication
	turn  int
	conns map[*carried]struct{}
}

// carried is one accepted connection.
type carried struct {
	to     Publication
	cancel context.CancelFunc
}

// point sends new connections to where the machine, or the copies of a program, are now, and
// ends those to where none is any more.
func (l *listener) point(pubs []Publication) {
	l.pub = pubs[0]
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pubs = pubs
	for c := range l.conns {
		if !slices.ContainsFunc(pubs, c.to.leadsTo) {
			c.cancel()
		}
	}
}

// turns are where a new connection may lead to: each has its turn to be the first, but for those
// that are not well.
func (l *listener) turns() []Publication {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.turn++
	at := l.turn % len(l.pubs)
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
	socket, serve, err := l.listen(ctx, address)
	if err != nil {
		if !l.told && ctx.Err() == nil {
			l.told = true
			o.Log.Warn("published port cannot be served", "machine", l.pub.Machine, "port", l.pub.Port, "err", err)
			o.Busy(l.pub, err)
		}
		return false
	}
	l.socket = socket
	l.repaired()
	ctx, l.cancel = context.WithCancel(ctx)
	l.done.Go(func() { serve(ctx) })
	return true
}

func (l *listener) listen(ctx context.Context, address string) (io.Closer, func(context.Context), error) {
	if l.pub.Target.UDP {
		conn, err := new(net.ListenConfig).ListenPacket(ctx, "udp", address)
		return conn, func(ctx context.Context) { l.servePackets(ctx, conn) }, err
	}
	ln, err := l.ports.o.Listen(ctx, "tcp", address)
	return ln, func(ctx context.Context) { l.serve(ctx, ln) }, err
}

// repaired tells that the port is in use no more, if it was told that it is.
func (l *listener) repaired() {
	if l.told {
		l.told = false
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
}

func (l *listener) serve(ctx context.Context, ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			l.ports.o.Log.Warn("published port: accepting a connection", "port", l.pub.Port, "err", err)
			select {
			case <-time.After(100 * time.Millisecond): // too many open files
				continue
			case <-ctx.Done():
				return
			}
		}
		select {
		case l.ports.accepted <- struct{}{}:
		default:
			reset(conn)
			continue
		}
		l.done.Go(func() {
			defer func() { <-l.ports.accepted }()
			l.carry(ctx, conn)
		})
	}
}

// carry serves one accepted connection until it ends, or until the machine is
// somewhere else.
func (l *listener) carry(ctx context.Context, conn net.Conn) {
	ctx, guest, end := l.lead(ctx)
	if guest == nil {
		reset(conn)
		return
	}
	defer end()
	spliceUntil(ctx, conn, guest)
}

// lead connects to a guest that the port is published for; nil if there is no way to any. The
// context ends when the guest is not there any more; end is to be called at the connection's end.
func (l *listener) lead(ctx context.Context) (_ context.Context, guest net.Conn, end func()) {
	for _, pub := range l.turns() {
		while, end := l.begin(ctx, pub)
		guest, err := l.ports.reach(while, pub)
		if err == nil {
			return while, guest, end
		}
		end()
		l.ports.o.Log.Debug("published port: no way to the machine", "machine", pub.Machine, "port", pub.Port, "err", err)
	}
	return nil, nil, nil
}

// begin notes a connection to a guest, which ends when that is not there any more. end is to be
// called at its end.
func (l *listener) begin(ctx context.Context, to Publication) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancel(ctx)
	c := &carried{to, cancel}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns == nil {
		l.conns = map[*carried]struct{}{}
	}
	l.conns[c] = struct{}{}
	if !slices.ContainsFunc(l.pubs, to.leadsTo) { // it has just gone
		cancel()
	}
	return ctx, func() {
		cancel()
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.conns, c)
	}
}

// reach connects to the guest, wherever it is.
func (p *Ports) reach(ctx context.Context, pub Publication) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	switch pub.ServerID {
	case "":
		return nil, fmt.Errorf("machine %s does not run", pub.Machine)
	case p.o.ServerID:
		return p.reachLocal(ctx, pub.Target)
	}
	conn, err := p.o.Dial(ctx, pub.ServerID)
	if err != nil {
		return nil, err
	}
	if err := openTunnel(ctx, conn, pub.Target); err != nil {
		_ = conn.Close()
		return nil, err
	}
	if pub.Target.UDP {
		return &packets{Conn: conn}, nil
	}
	return conn, nil
}

func (p *Ports) reachLocal(ctx context.Context, t Target) (net.Conn, error) {
	address, ok := p.o.LocalPort(t)
	if !ok {
		return nil, fmt.Errorf("machine %s: port %d is not forwarded here", t.MachineID, t.GuestPort)
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, t.network(), address)
	if err != nil {
		return nil, err
	}
	// The dialling's end is not the connection's.
	return p.rates.of(context.WithoutCancel(ctx), t.MachineID, conn), nil
}

// ServeTunnel serves a tunnel that another server opened, until it ends or ctx
// does. It closes conn. The caller has checked that the peer is a server of
// this cluster.
func (p *Ports) ServeTunnel(ctx context.Context, conn net.Conn) {
	guest, target, err := p.acceptTunnel(ctx, conn)
	if err != nil {
		p.o.Log.Debug("tunnel to a machine refused", "err", err)
		_ = conn.Close()
		return
	}
	defer func() { <-p.tunnelled }()
	if target.UDP {
		splicePackets(ctx, &packets{Conn: conn}, guest)
		return
	}
	spliceUntil(ctx, conn, guest)
}

// acceptTunnel takes a token of tunnelled when it succeeds.
func (p *Ports) acceptTunnel(ctx context.Context, conn net.Conn) (guest net.Conn, target Target, err error) {
	answer := func(b byte) error {
		_, err := conn.Write([]byte{b})
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(headerTimeout)); err != nil {
		return nil, target, err
	}
	if target, err = readHeader(conn); err != nil {
		return nil, target, err
	}
	select {
	case p.tunnelled <- struct{}{}:
	default:
		return nil, target, errors.Join(errors.New("too many tunnels"), answer(tunnelBusy))
	}
	defer func() {
		if err != nil {
			<-p.tunnelled
		}
	}()
	dialling, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	guest, err = p.reachLocal(dialling, target)
	if err != nil {
		return nil, target, errors.Join(err, answer(tunnelNowhere))
	}
	if err := errors.Join(answer(tunnelReady), conn.SetDeadline(time.Time{})); err != nil {
		_ = guest.Close()
		return nil, target, err
	}
	return guest, target, nil
}

// spliceUntil is splice with an end from outside.
func spliceUntil(ctx context.Context, a, b net.Conn) {
	stop := context.AfterFunc(ctx, func() {
		reset(a)
		reset(b)
	})
	defer stop()
	splice(a, b)
}
