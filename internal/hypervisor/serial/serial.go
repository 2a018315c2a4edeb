// Package serial shares a guest's serial console among any number of clients.
//
// A driver serves the serial port on a Unix socket in the guest's directory, and appends the output
// to a log file there. This package is the only client of that socket. It knows nothing about how a
// hypervisor provides the port.
package serial

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/host/nofollow"
)

const (
	// historySize is the amount of recent console output to keep, in bytes.
	historySize = 64 << 10
	// logSize is the console log size, in bytes, above which the log is truncated.
	logSize = 1 << 20
	// backlog is how many bytes a reader can fall behind before it loses output.
	backlog = 256 << 10
	// outputRate limits the output that is read, in bytes per second, because the daemon's work is outside the guest's limits.
	outputRate = 1 << 20
	// inputTimeout bounds how long a write waits for the guest to accept input.
	inputTimeout = 5 * time.Second
	// dialInterval is the pause between attempts to connect to the serial port.
	dialInterval = 10 * time.Millisecond
	// maxLogBytes limits how much is read from a console log.
	maxLogBytes = 16 << 20
)

// Socket returns the path of the serial port's socket in a guest's directory.
func Socket(dir string) string { return filepath.Join(dir, "console.sock") }

// LogPath returns the path of the console log in a guest's directory.
func LogPath(dir string) string { return filepath.Join(dir, "console.log") }

// ReadLog returns the console log in a guest's directory. The content is untrusted.
func ReadLog(dir string) ([]byte, error) {
	f, err := nofollow.OpenFile(LogPath(dir), os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxLogBytes))
}

// Port is a connection to a guest's serial port.
type Port interface {
	io.ReadWriteCloser
	SetWriteDeadline(time.Time) error
}

// A Dialer connects to a guest's serial port, for example through the Unix socket at path.
type Dialer func(ctx context.Context, path string) (Port, error)

// Console multiplexes a guest's serial port, which accepts only one client. It keeps
// recent output and serves it to any number of readers. It is safe for concurrent use.
type Console struct {
	dir  string
	dial Dialer
	log  *slog.Logger

	mu       sync.Mutex
	conn     Port // nil while disconnected
	history  []byte
	logBytes int // approximate size of the log file in bytes
	readers  map[*reader]bool
	ended    bool
}

// New returns a console whose history is loaded from the log, which survives daemon
// restarts.
func New(dir string, dial Dialer, log *slog.Logger) *Console {
	c := &Console{dir: dir, dial: dial, log: log, readers: map[*reader]bool{}}
	if data, err := ReadLog(dir); err == nil {
		c.logBytes = len(data)
		c.history = tail(data)
	}
	return c
}

func tail(b []byte) []byte { return b[max(0, len(b)-historySize):] }

// Run reads the guest's output until the guest exits or ctx is done. It reads even when there are
// no readers, because an undrained serial port blocks the guest.
func (c *Console) Run(ctx context.Context, done <-chan struct{}) {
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
func (c *Console) readOnce(ctx context.Context, done <-chan struct{}) {
	conn, err := c.dial(ctx, Socket(c.dir))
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
	buf, throttle := make([]byte, 16<<10), rate.NewLimiter(outputRate, outputRate)
	for {
		n, err := conn.Read(buf)
		c.publish(buf[:n])
		if err != nil || throttle.WaitN(ctx, n) != nil {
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
func (c *Console) publish(b []byte) {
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
// needed because the driver appends to the file without limit.
func (c *Console) truncateLog() {
	c.logBytes = len(c.history)
	f, err := nofollow.OpenFile(LogPath(c.dir), os.O_WRONLY|os.O_APPEND, 0)
	if err == nil {
		if err = f.Truncate(0); err == nil {
			_, err = f.Write(c.history)
		}
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		c.log.Warn("failed to truncate console log", "path", LogPath(c.dir), "err", err)
	}
}

func (c *Console) finish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	for r := range c.readers {
		r.finish()
	}
}

// Open returns a new reader, whose output starts with the history.
func (c *Console) Open() (io.ReadWriteCloser, error) {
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
	console *Console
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
