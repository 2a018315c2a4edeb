package record

import "strconv"

// FormatPort formats a published port: "53" for TCP and "53/udp" for UDP.
func FormatPort(number uint32, udp bool) string {
	word := strconv.FormatUint(uint64(number), 10)
	if udp {
		word += "/udp"
	}
	return word
}
