package cliflag

import (
	"fmt"
	"strconv"
	"strings"
)

// ExpandRange returns the numbers in a range such as "10-12", or a single number. It returns nil unless
// the range is ascending and within 1-65535.
func ExpandRange(text string) (list []uint32) {
	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	first, errFirst := strconv.ParseUint(from, 10, 16)
	last, errLast := strconv.ParseUint(to, 10, 16)
	if errFirst != nil || errLast != nil || first == 0 {
		return nil
	}
	for n := first; n <= last; n++ {
		list = append(list, uint32(n))
	}
	return list
}

// FormatRange formats a range in the syntax of ExpandRange.
func FormatRange(first, last uint32) string {
	if first == last {
		return fmt.Sprint(first)
	}
	return fmt.Sprintf("%d-%d", first, last)
}
