// Package blockdev exposes a volume as a block device on this host, for containers and Xen domains.
//
// The kernel's NBD driver is the volume's client. This package supplies the driver with connections,
// so that I/O stalls instead of failing while the daemon restarts. File systems do not belong here.
package blockdev

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/nbddevice"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// Device is a kernel NBD device that reconnects to its volume until Close.
type Device struct {
	kernel *nbddevice.Device
	source string
	log    *slog.Logger
	cancel context.CancelFunc
	// ended is closed when the device no longer receives new connections.
	ended chan struct{}
}

// Open creates a device for the volume at the given Unix socket. It blocks until the volume is served
// or ctx is done. The device outlives ctx.
func Open(ctx context.Context, devices *nbddevice.Devices, socket string, log *slog.Logger) (*Device, error) {
	d := &Device{source: socket, log: log, ended: make(chan struct{})}
	conn, size, flags, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	if d.kernel, err = devices.Connect(conn, size, flags); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	ctx, d.cancel = context.WithCancel(context.WithoutCancel(ctx))
	go d.reconnectLoop(ctx, conn) // runs until Close
	return d, nil
}

// dial opens a connection for the kernel, which supports only simple replies.
func (d *Device) dial(ctx context.Context) (conn *os.File, size int64, flags uint16, err error) {
	err = Await(ctx, d.source, d.log, func() (err error) {
		conn, size, flags, err = nbdclient.DialFile(ctx, d.source, nbdclient.Options{Simple: true})
		return err
	})
	return conn, size, flags, err
}

// reconnectLoop gives the device a new connection whenever one ends. The kernel queues requests in
// the meantime.
func (d *Device) reconnectLoop(ctx context.Context, conn *os.File) {
	defer close(d.ended)
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	// Memory reclaim may wait for the device's pending writes, so this thread must not wait for
	// reclaim. The call needs CAP_SYS_RESOURCE, which some containers lack.
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0)
	for {
		err := d.use(conn)
		_ = conn.Close()
		if err == nil {
			_ = backoff.Sleep(ctx, pauses.Initial) // avoid a busy loop if connections end immediately
			conn, _, _, err = d.dial(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			d.log.Error("volume device is no longer usable", "socket", d.source, "err", err)
			return
		}
	}
}

// reconnectPauses are the intervals between repeated attempts to pass the same connection to the
// kernel's NBD driver.
var reconnectPauses = backoff.Exponential{Initial: 10 * time.Millisecond, Max: time.Minute}

// use passes a connection to the device and blocks until the connection ends.
func (d *Device) use(conn *os.File) error {
	for attempt := 1; ; attempt++ {
		if err := d.kernel.Reconnect(conn); err != nil {
			return err
		}
		if ended, err := hungUp(conn, reconnectPauses.After(attempt)); ended || err != nil {
			return err
		}
	}
}

// hungUp waits up to timeout for a connection to end, and reports whether it did.
func hungUp(conn *os.File, timeout time.Duration) (bool, error) {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(conn.Fd())}}, int(timeout.Milliseconds()))
	if err != nil && !errors.Is(err, unix.EINTR) {
		return false, fmt.Errorf("poll NBD connection: %w", err)
	}
	return n > 0, nil
}

// Path returns the path of the device node.
func (d *Device) Path() string { return d.kernel.Path() }

// Gone returns a channel that is closed when the device is no longer usable.
func (d *Device) Gone() <-chan struct{} { return d.ended }

// Grow resizes the device to the volume's size, which must be at least the given number of bytes.
func (d *Device) Grow(bytes int64) error {
	size, err := SizeOf(context.Background(), d.source, bytes)
	if err != nil {
		return err
	}
	return d.kernel.Resize(size)
}

// Close disconnects the device. Outstanding writes fail.
func (d *Device) Close() {
	d.cancel()
	if err := d.kernel.Close(); err != nil {
		d.log.Error("failed to release volume device", "socket", d.source, "err", err)
	}
	<-d.ended
}

// growTimeout is how long a volume may take to report a size that the catalog already has.
const growTimeout = 2 * time.Second

// SizeOf returns a volume's size. It fails if the volume stays smaller than the given minimum, in
// bytes.
func SizeOf(ctx context.Context, socket string, least int64) (int64, error) {
	for deadline := time.Now().Add(growTimeout); ; {
		c, err := nbdclient.Dial(ctx, socket, nbdclient.Options{})
		if err != nil {
			return 0, fmt.Errorf("query volume size: %w", err)
		}
		c.Abort()
		if c.Size >= least {
			return c.Size, nil
		}
		if time.Now().After(deadline) || backoff.Sleep(ctx, growTimeout/20) != nil {
			return 0, fmt.Errorf("volume has not grown yet: it has %d bytes, want at least %d", c.Size, least)
		}
	}
}

// pauses is the backoff between attempts to connect.
var pauses = backoff.Exponential{Initial: 5 * time.Millisecond, Max: time.Second}

// Await retries dial until the volume is served.
func Await(ctx context.Context, socket string, log *slog.Logger, dial func() error) error {
	for failures := 1; ; failures++ {
		err := dial()
		if err == nil {
			return nil
		}
		if failures == 10 {
			log.Warn("volume is unavailable; waiting", "socket", socket, "err", err)
		}
		if pauses.Wait(ctx, failures) != nil {
			return fmt.Errorf("connect to volume: %w", errors.Join(ctx.Err(), err))
		}
	}
}
