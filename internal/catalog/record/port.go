package record

import "strconv"

// PortWord is how a published port is written: 53 if it is a TCP port, 53/udp if not.
func PortWord(number uint32, udp bool) string {
	word := strconv.FormatUint(uint64(number), 10)
	if udp {
		word += "/udp"
	}
	return word
}
