// Package signals reads the names of signals, as images and people write them.
package signals

import (
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Number is that of SIGTERM, TERM, 15 or RTMIN+3. Empty is SIGTERM.
func Number(name string) (unix.Signal, error) {
	if name == "" {
		return unix.SIGTERM, nil
	}
	if n, err := strconv.Atoi(name); err == nil && n > 0 && n <= 64 {
		return unix.Signal(n), nil
	}
	upper := strings.ToUpper(name)
	if n := unix.SignalNum("SIG" + strings.TrimPrefix(upper, "SIG")); n != 0 {
		return n, nil
	}
	// The names of real-time signals are counted from either end.
	from, rest := 34, strings.TrimPrefix(upper, "SIG")
	switch {
	case strings.HasPrefix(rest, "RTMIN"):
		rest = strings.TrimPrefix(rest, "RTMIN")
	case strings.HasPrefix(rest, "RTMAX"):
		from, rest = 64, strings.TrimPrefix(rest, "RTMAX")
	default:
		rest = "?"
	}
	offset := 0
	if rest != "" {
		var err error
		if offset, err = strconv.Atoi(rest); err != nil {
			return 0, fmt.Errorf("there is no signal %q", name)
		}
	}
	if n := from + offset; n >= 34 && n <= 64 {
		return unix.Signal(n), nil
	}
	return 0, fmt.Errorf("there is no signal %q", name)
}
