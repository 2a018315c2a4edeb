package disk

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

// This file implements the kernel NBD frontend. The kernel driver is the volume's client, and this
// process only supplies it with connections.

// nbdFrontend is a kernel NBD device.
type nbdFrontend struct {
	*nbddevice.Device
	source string
	log    *slog.Logger
	cancel context.CancelFunc
	// ended is closed when the device no longer receives new connections.
	ended chan struct{}
}

// newNBDFrontend connects an NBD device, blocking until the volume is served.
func newNBDFrontend(o Options) (frontend, error) {
	ctx, cancel := context.WithCancel(context.Background())
	l := &nbdFrontend{source: o.Source, log: o.log(), cancel: cancel, ended: make(chan struct{})}
	conn, size, flags, err := l.dial(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	if l.Device, err = o.Devices.Connect(conn, size, flags); err != nil {
		cancel()
		return nil, errors.Join(err, conn.Close())
	}
	go l.reconnectLoop(ctx, conn) // runs until stop
	return l, nil
}

// dial opens a connection for the kernel, which supports only simple replies.
func (l *nbdFrontend) dial(ctx context.Context) (conn *os.File, size int64, flags uint16, err error) {
	err = await(ctx, l.source, l.log, func() (err error) {
		conn, size, flags, err = nbdclient.DialFile(ctx, l.source, nbdclient.Options{Simple: true})
		return err
	})
	return conn, size, flags, err
}

// reconnectLoop gives the device a new connection whenever one ends. The kernel queues requests in
// the meantime.
func (l *nbdFrontend) reconnectLoop(ctx context.Context, conn *os.File) {
	defer close(l.ended)
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	// Memory reclaim may wait for the device's pending writes, so this thread must not wait for
	// reclaim. The call needs CAP_SYS_RESOURCE, which some containers lack.
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0)
	for {
		err := l.use(conn)
		_ = conn.Close()
		if err == nil {
			_ = backoff.Sleep(ctx, pauses.Initial) // avoid a busy loop if connections end immediately
			conn, _, _, err = l.dial(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			l.log.Error("volume device is no longer usable", "socket", l.source, "err", err)
			return
		}
	}
}

// reconnectPauses are the intervals between repeated attempts to pass the same connection to the
// kernel's NBD driver.
var reconnectPauses = backoff.Exponential{Initial: 10 * time.Millisecond, Max: time.Minute}

// use passes a connection to the device and blocks until the connection ends.
func (l *nbdFrontend) use(conn *os.File) error {
	for attempt := 1; ; attempt++ {
		if err := l.Reconnect(conn); err != nil {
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

func (l *nbdFrontend) path() string          { return l.Path() }
func (l *nbdFrontend) gone() <-chan struct{} { return l.ended }

func (l *nbdFrontend) grow(bytes int64) error {
	size, err := sizeOf(context.Background(), l.source, bytes)
	if err != nil {
		return err
	}
	return l.Resize(size)
}

func (l *nbdFrontend) stop() {
	l.cancel()
	if err := l.Close(); err != nil {
		l.log.Error("failed to release volume device", "socket", l.source, "err", err)
	}
	<-l.ended
}
