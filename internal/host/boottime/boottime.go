// Package boottime reads CLOCK_BOOTTIME, the clock on which leases are measured. It provides no
// timers and no other clocks.
package boottime

import (
	"time"

	"golang.org/x/sys/unix"
)

// Forever is a deadline that never passes. It is far enough from the largest Duration that adding a
// timeout to it cannot overflow.
const Forever = time.Duration(1 << 62)

// Now returns CLOCK_BOOTTIME, the time since the host booted. The clock cannot be set. Unlike the
// monotonic clock it keeps running while the host is suspended, as the clocks of the other servers
// do.
func Now() time.Duration {
	var t unix.Timespec
	// ClockGettime fails only for an unknown clock.
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &t)
	return time.Duration(t.Nano())
}
