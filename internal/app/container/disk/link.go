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

// This file: a block device whose driver is itself the volume's client. This process only sees to
// its connections.

// linked is an NBD device.
type linked struct {
	*nbddevice.Device
	source string
	log    *slog.Logger
	cancel context.CancelFunc
	// ended is closed when it gets no connections any more.
	ended chan struct{}
}

// link returns once the volume is served.
func link(o Options) (front, error) {
	ctx, cancel := context.WithCancel(context.Background())
	l := &linked{source: o.Source, log: o.log(), cancel: cancel, ended: make(chan struct{})}
	conn, size, flags, err := l.dial(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	if l.Device, err = o.Devices.Connect(conn, size, flags); err != nil {
		cancel()
		return nil, errors.Join(err, conn.Close())
	}
	go l.keep(ctx, conn) // until stop
	return l, nil
}

// dial connects for the kernel, which knows only simple replies.
func (l *linked) dial(ctx context.Context) (conn *os.File, size int64, flags uint16, err error) {
	err = await(ctx, l.source, l.log, func() (err error) {
		conn, size, flags, err = nbdclient.Hand(ctx, l.source, nbdclient.Options{Simple: true})
		return err
	})
	return conn, size, flags, err
}

// keep gives the device another connection whenever one has ended. What was asked for meanwhile
// waits in the kernel.
func (l *linked) keep(ctx context.Context, conn *os.File) {
	defer close(l.ended)
	runtime.LockOSThread() // for good: the thread ends with this
	// Who is short of memory may wait for what the device has yet to write: this thread must not.
	// Some containers don't allow it (CAP_SYS_RESOURCE).
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0)
	for {
		err := l.use(conn)
		_ = conn.Close()
		if err == nil {
			_ = backoff.Sleep(ctx, pauses.First) // some end at once
			conn, _, _, err = l.dial(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			l.log.Error("a volume's device can't be used any more", "socket", l.source, "err", err)
			return
		}
	}
}

// reminders are those to the kernel that there is another connection.
var reminders = backoff.Pauses{First: 10 * time.Millisecond, Longest: time.Minute}

// use has the device use a connection, and returns when that has ended.
func (l *linked) use(conn *os.File) error {
	for told := 1; ; told++ {
		if err := l.Reconnect(conn); err != nil {
			return err
		}
		if ended, err := hungUp(conn, reminders.After(told)); ended || err != nil {
			return err
		}
	}
}

// hungUp waits for a connection's end, but not longer than so.
func hungUp(conn *os.File, timeout time.Duration) (bool, error) {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(conn.Fd())}}, int(timeout.Milliseconds()))
	if err != nil && !errors.Is(err, unix.EINTR) {
		return false, fmt.Errorf("waiting for a connection's end: %w", err)
	}
	return n > 0, nil
}

func (l *linked) path() string          { return l.Path() }
func (l *linked) gone() <-chan struct{} { return l.ended }

func (l *linked) grow(bytes int64) error {
	size, err := sizeOf(context.Background(), l.source, bytes)
	if err != nil {
		return err
	}
	return l.Resize(size)
}

func (l *linked) stop() {
	l.cancel()
	if err := l.Close(); err != nil {
		l.log.Error("a volume's device can't be taken back", "socket", l.source, "err", err)
	}
	<-l.ended
}
