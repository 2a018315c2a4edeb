// Package signals parses signal names as they appear in images and user input.
package signals

import (
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Number parses a signal given as, for example, SIGTERM, TERM, 15 or RTMIN+3. An empty name means
// SIGTERM.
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
	// Real-time signals are named by their offset from either end of the range.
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
			return 0, fmt.Errorf("unknown signal %q", name)
		}
	}
	if n := from + offset; n >= 34 && n <= 64 {
		return unix.Signal(n), nil
	}
	return 0, fmt.Errorf("unknown signal %q", name)
}
