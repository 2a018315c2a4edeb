package shim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xenstore"
)

const (
	// clientTimeout bounds a write to the daemon, so that a hung daemon cannot block the guest.
	clientTimeout = time.Second
	// bootLoaderTimeout is how long GRUB may be silent after a failure before the boot counts as failed.
	bootLoaderTimeout = 15 * time.Second
	// bootLoaderTail is the amount of recent output, in bytes, that is searched for a failure.
	bootLoaderTail = 8 << 10
	// maxLogBytes limits the console log while no daemon is there to shorten it.
	maxLogBytes = 4 << 20
)

// bootLoaderFailure matches the output with which GRUB waits forever for a user.
var bootLoaderFailure = regexp.MustCompile(`grub> |need to load the kernel first`)

// console relays a domain's terminal to the socket and the log that package serial reads. The
// socket stays connected when the guest reboots.
type console struct {
	log *os.File

	mu       sync.Mutex
	terminal *os.File // nil until the domain exists
	client   net.Conn // nil while the daemon is disconnected
	// watching is set while PV GRUB may be running unattended. The fields below are then updated.
	watching   bool
	tail       []byte
	lastOutput time.Time
}

func openConsole(dir string) (*console, error) {
	log, err := os.OpenFile(serial.LogPath(dir), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	return &console{log: log}, err
}

// connectConsole starts to relay the terminal of a new domain.
func (s *shim) connectConsole() error {
	ctx, cancel := context.WithTimeout(s.life, hypervisor.StartTimeout)
	defer cancel()
	key := fmt.Sprintf("/local/domain/%d/console/tty", s.id)
	if s.isHVM() {
		key = fmt.Sprintf("/local/domain/%d/serial/0/tty", s.id)
	}
	// The domain has not run yet, so the guest cannot have changed the key.
	path, _ := xenstore.Read(ctx, key)
	for ; filepath.Dir(path) != "/dev/pts"; path, _ = xenstore.Read(ctx, key) {
		if backoff.Sleep(ctx, 10*time.Millisecond) != nil {
			return errors.New("the domain has no console: check that xenconsoled is running")
		}
	}
	terminal, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0) // Xen has put the terminal in raw mode.
	if err != nil {
		return fmt.Errorf("open the domain's console: %w", err)
	}
	s.console.mu.Lock()
	defer s.console.mu.Unlock()
	s.console.terminal = terminal
	s.use(terminal, func() { _, _ = io.Copy(s.console, terminal) }) // The copy ends with the domain.
	return nil
}

// Write passes on the guest's output. It never fails.
func (c *console) Write(output []byte) (int, error) {
	_, _ = c.log.Write(output)
	if size, _ := c.log.Seek(0, io.SeekCurrent); size > maxLogBytes {
		_ = c.log.Truncate(0)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watching {
		c.tail, c.lastOutput = append(c.tail[max(0, len(c.tail)-bootLoaderTail):], output...), time.Now()
	}
	if c.client != nil {
		_ = c.client.SetWriteDeadline(time.Now().Add(clientTimeout))
		if _, err := c.client.Write(output); err != nil {
			_ = c.client.Close()
			c.client = nil
		}
	}
	return len(output), nil
}

// serve makes conn the console's client, and passes its input to the guest.
func (c *console) serve(conn *net.UnixConn) {
	c.mu.Lock()
	c.client = conn
	c.mu.Unlock()
	for input := make([]byte, 4096); ; {
		n, err := conn.Read(input)
		if err != nil {
			return
		}
		c.mu.Lock()
		terminal := c.terminal
		c.watching = false // A user may be repairing the boot configuration.
		c.mu.Unlock()
		_, _ = terminal.Write(input[:n]) // Input is dropped while there is no domain.
	}
}

func (c *console) watchBootLoader(watch bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watching, c.tail = watch, nil
}

// stuckInBootLoader reports whether the output has stopped shortly after an error from GRUB.
func (c *console) stuckInBootLoader() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.watching || time.Since(c.lastOutput) < bootLoaderTimeout {
		return false
	}
	tail := c.tail
	c.tail = nil
	return bootLoaderFailure.Match(tail)
}
