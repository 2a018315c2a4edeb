package bus

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/fdpass"
)

const (
	// brokerIdleTimeout is how long a broker keeps running without connections.
	brokerIdleTimeout = time.Minute
	// brokerRestartPause is the minimum time between the failure of a broker and its next start.
	brokerRestartPause = time.Second
)

// BrokerFunc runs a broker that serves the given control socket, until it fails or ctx ends.
type BrokerFunc func(ctx context.Context, control *os.File, log *slog.Logger) error

// brokerTable holds the brokers that run on this server. A broker starts with its first connection.
type brokerTable struct {
	run     BrokerFunc
	log     *slog.Logger
	running sync.WaitGroup

	mu        sync.Mutex
	byProject map[string]*runningBroker
}

type runningBroker struct {
	// control passes the broker one socket for each connection.
	control *net.UnixConn
	// sending has an element while a socket is being passed. That sender owns the deadline of control.
	sending chan struct{}
	cancel  context.CancelFunc
	// The connections and idle fields are guarded by brokerTable.mu. The timer runs while there are no connections.
	connections int
	idle        *time.Timer
}

// open returns a new connection to the client's broker. The caller must close it and call release.
func (t *brokerTable) open(ctx context.Context, client Client) (conn net.Conn, release func(), err error) {
	b, err := t.acquire(client.Project())
	if err != nil {
		return nil, nil, err
	}
	if conn, err = b.dial(ctx, client); err != nil {
		t.release(b)
		return nil, nil, err
	}
	return conn, func() { t.release(b) }, nil
}

func (b *runningBroker) dial(ctx context.Context, client Client) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	select {
	case b.sending <- struct{}{}:
		defer func() { <-b.sending }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	ours, theirs, err := fdpass.Pair(unix.SOCK_STREAM)
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	deadline, _ := ctx.Deadline()
	_ = b.control.SetWriteDeadline(deadline) // Send reports a closed socket.
	if err = writeHeader(ours, client); err == nil {
		_, err = fdpass.Send(b.control, []byte{0}, int(theirs.Fd()))
	}
	if err != nil {
		return nil, errors.Join(err, ours.Close())
	}
	return ours, nil
}

func (t *brokerTable) acquire(project string) (b *runningBroker, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b = t.byProject[project]; b == nil {
		if b, err = t.start(project); err != nil {
			return nil, err
		}
	}
	b.connections++
	b.idle.Stop()
	return b, nil
}

func (t *brokerTable) release(b *runningBroker) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b.connections--; b.connections == 0 {
		b.idle.Reset(brokerIdleTimeout)
	}
}

// start starts the broker of a project. The caller holds t.mu.
func (t *brokerTable) start(project string) (*runningBroker, error) {
	control, theirs, err := fdpass.Pair(unix.SOCK_SEQPACKET)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	b := &runningBroker{control: control, sending: make(chan struct{}, 1), cancel: cancel}
	b.idle = time.AfterFunc(brokerIdleTimeout, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if b.connections == 0 {
			t.remove(project, b)
		}
	})
	t.byProject[project] = b
	t.running.Go(func() {
		log := t.log.With("part", "broker", "project", project)
		err := t.run(ctx, theirs, log)
		_ = theirs.Close()
		if ctx.Err() == nil {
			log.Warn("a project's message broker exited; its clients will reconnect", "err", err)
		}
		_ = backoff.Sleep(ctx, brokerRestartPause)
		t.mu.Lock()
		defer t.mu.Unlock()
		t.remove(project, b)
	})
	return b, nil
}

// remove stops a broker if it is still running. The caller holds t.mu.
func (t *brokerTable) remove(project string, b *runningBroker) {
	b.cancel()
	b.idle.Stop()
	_ = b.control.Close()
	if t.byProject[project] == b {
		delete(t.byProject, project)
	}
}

// close stops all brokers, and waits until they have exited.
func (t *brokerTable) close() {
	defer t.running.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	for project, b := range t.byProject {
		t.remove(project, b)
	}
}
