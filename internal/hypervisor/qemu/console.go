package qemu

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"
)

const (
	// historySize is the amount of recent console output to keep, in bytes.
	historySize = 64 << 10
	// logSize is the console log size, in bytes, above which the log is truncated.
	logSize = 1 << 20
	// backlog is how many bytes a reader can fall behind before it loses output.
	backlog = 256 << 10
	// inputTimeout bounds how long a write waits for the guest to accept input.
	inputTimeout = 5 * time.Second
)

// console multiplexes a guest's serial port, for which QEMU accepts only one client. It keeps
// recent output and serves it to any number of readers. It is safe for concurrent use.
type console struct {
	dir string
	pid int // QEMU's PID
	log *slog.Logger

	mu       sync.Mutex
	conn     net.Conn // nil while disconnected
	history  []byte
	logBytes int // approximate size of the log file in bytes
	readers  map[*reader]bool
	ended    bool
}

// newConsole returns a console whose history is loaded from the log, which survives daemon
// restarts.
func newConsole(dir string, pid int, log *slog.Logger) *console {
	c := &console{dir: dir, pid: pid, log: log, readers: map[*reader]bool{}}
	if data, err := readUntrusted(consoleLog(dir)); err == nil {
		c.logBytes = len(data)
		c.history = tail(data)
	}
	return c
}

func tail(b []byte) []byte { return b[max(0, len(b)-historySize):] }

// run reads the guest's output until the guest exits or ctx is done. It reads even when there are
// no readers, because an undrained serial port blocks the guest.
func (c *console) run(ctx context.Context, done <-chan struct{}) {
	defer c.finish()
	for {
		c.readOnce(ctx, done)
		select {
		case <-ctx.Done():
			return
		case <-done:
			return
		case <-time.After(dialInterval):
		}
	}
}

// readOnce connects to the serial port and reads until the connection closes.
func (c *console) readOnce(ctx context.Context, done <-chan struct{}) {
	conn, err := dial(ctx, consoleSocket(c.dir), c.pid)
	if err != nil {
		return
	}
	ended := make(chan struct{})
	var closing sync.WaitGroup
	closing.Go(func() {
		select {
		case <-ctx.Done():
		case <-done:
		case <-ended:
		}
		_ = conn.Close()
	})
	c.mu.Lock()
	c.conn = conn
	c.mu.Unlock()
	buf := make([]byte, 16<<10)
	for {
		n, err := conn.Read(buf)
		c.publish(buf[:n])
		if err != nil {
			break
		}
	}
	c.mu.Lock()
	c.conn = nil
	c.mu.Unlock()
	close(ended)
	closing.Wait()
}

// publish appends output to the history and sends it to all readers.
func (c *console) publish(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.history = tail(append(c.history, b...))
	for r := range c.readers {
		r.add(b)
	}
	if c.logBytes += len(b); c.logBytes > logSize {
		c.truncateLog()
	}
}

// truncateLog shrinks the console log file to the recent output that is kept in memory. This is
// needed because QEMU appends to the file without limit.
func (c *console) truncateLog() {
	c.logBytes = len(c.history)
	f, err := openUntrusted(consoleLog(c.dir), os.O_WRONLY|os.O_APPEND)
	if err == nil {
		if err = f.Truncate(0); err == nil {
			_, err = f.Write(c.history)
		}
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		c.log.Warn("failed to truncate console log", "path", consoleLog(c.dir), "err", err)
	}
}

func (c *console) finish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	for r := range c.readers {
		r.finish()
	}
}

// open returns a new reader, whose output starts with the history.
func (c *console) open() (io.ReadWriteCloser, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := &reader{console: c, more: make(chan struct{}, 1)}
	r.add(c.history)
	if c.ended {
		r.finish()
	} else {
		c.readers[r] = true
	}
	return r, nil
}

// reader is one client's console session.
type reader struct {
	console *console
	more    chan struct{}

	mu       sync.Mutex
	pending  []byte
	finished bool
}

// add queues output without blocking. A reader that falls too far behind loses the oldest output.
func (r *reader) add(b []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pending = append(r.pending, b...)
	r.pending = r.pending[max(0, len(r.pending)-backlog):]
	r.wake()
}

func (r *reader) finish() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.finished = true
	r.wake()
}

func (r *reader) wake() {
	select {
	case r.more <- struct{}{}:
	default:
	}
}

// Read blocks until output is available. It returns io.EOF once the guest has exited or the reader
// is closed. It must not be called concurrently.
func (r *reader) Read(p []byte) (int, error) {
	for {
		r.mu.Lock()
		n := copy(p, r.pending)
		r.pending = r.pending[n:]
		finished := r.finished
		r.mu.Unlock()
		if n > 0 || len(p) == 0 {
			return n, nil
		}
		if finished {
			return 0, io.EOF
		}
		<-r.more
	}
}

// Write sends input to the guest.
func (r *reader) Write(p []byte) (int, error) {
	r.console.mu.Lock()
	conn := r.console.conn
	r.console.mu.Unlock()
	if conn == nil {
		return 0, errors.New("guest console is not connected")
	}
	if err := conn.SetWriteDeadline(time.Now().Add(inputTimeout)); err != nil {
		return 0, err
	}
	return conn.Write(p)
}

// Close closes the reader and unblocks a pending Read.
func (r *reader) Close() error {
	r.console.mu.Lock()
	delete(r.console.readers, r)
	r.console.mu.Unlock()
	r.finish()
	return nil
}
