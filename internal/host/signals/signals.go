// Package signals parses signal names as they appear in images and user input.
package signals

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// rtMin and rtMax are the first and the last real-time signal.
const rtMin, rtMax = 34, 64

// Number parses a signal given as, for example, SIGTERM, TERM, 15 or RTMIN+3. An empty name means
// SIGTERM.
func Number(name string) (unix.Signal, error) {
	if name == "" {
		return unix.SIGTERM, nil
	}
	if n, err := strconv.Atoi(name); err == nil && n > 0 && n <= rtMax {
		return unix.Signal(n), nil
	}
	bare := strings.TrimPrefix(strings.ToUpper(name), "SIG")
	if n := unix.SignalNum("SIG" + bare); n != 0 {
		return n, nil
	}

	// Real-time signals are named by their offset from either end of the range.
	for prefix, from := range map[string]int{"RTMIN": rtMin, "RTMAX": rtMax} {
		rest, ok := strings.CutPrefix(bare, prefix)
		offset, err := strconv.Atoi(cmp.Or(rest, "0"))
		if n := from + offset; ok && err == nil && n >= rtMin && n <= rtMax {
			return unix.Signal(n), nil
		}
	}
	return 0, fmt.Errorf("unknown signal %q", name)
}
