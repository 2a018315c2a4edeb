package supervisor

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// watchdog is a device that resets the host unless it is fed. It is the last resort for fencing
// guests: the supervisor stops feeding it if any guest is running without a lease. The host
// therefore resets if the supervisor hangs or dies, or if a guest cannot be killed.
type watchdog struct {
	file     *os.File
	interval time.Duration
}

const (
	// feedInterval is the longest interval between keepalive writes to the watchdog. A shorter
	// interval is used if the watchdog driver reports a short timeout.
	feedInterval = time.Second
	// feedsPerTimeout is the number of feeds per watchdog timeout.
	feedsPerTimeout = 4
	// disarm is the watchdog's "magic close" character. Writing it just before closing the device
	// stops the watchdog (Documentation/watchdog/watchdog-api.rst).
	disarm = "V"
)

func openWatchdog(path string) (*watchdog, error) {
	// Open the device write-only. If a FIFO is used in place of the device, it must already have a
	// reader.
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open watchdog: %w", err)
	}
	w := &watchdog{file: f, interval: feedInterval}
	if seconds, err := timeoutOf(f); err == nil && seconds > 0 {
		w.interval = min(w.interval, time.Duration(seconds)*time.Second/feedsPerTimeout)
	}
	return w, nil
}

// timeoutOf returns the driver's timeout.
func timeoutOf(f *os.File) (seconds int, err error) {
	conn, err := f.SyscallConn()
	if err != nil {
		return 0, err
	}
	cerr := conn.Control(func(fd uintptr) { seconds, err = unix.IoctlGetInt(int(fd), unix.WDIOC_GETTIMEOUT) })
	return seconds, errors.Join(err, cerr)
}

// run feeds the watchdog periodically, but only while the callback reports that feeding is safe.
// run returns when the channel is closed. If the callback still returns true at that point, run
// first disarms the watchdog.
func (w *watchdog) run(ended <-chan struct{}, safe func() bool, log *slog.Logger) {
	defer w.file.Close()
	tick := time.NewTicker(w.interval)
	defer tick.Stop()
	fed := true
	for {
		ok := safe()
		if ok {
			if _, err := w.file.Write([]byte{0}); err != nil {
				log.Error("failed to feed the hardware watchdog", "err", err)
			}
		} else if fed {
			log.Error("guest is running without a lease; no longer feeding the watchdog, which will reset this server")
		}
		fed = ok
		select {
		case <-tick.C:
		case <-ended:
			if safe() {
				_, _ = w.file.WriteString(disarm)
			}
			return
		}
	}
}
