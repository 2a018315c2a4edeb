package hypervisor

import (
	"fmt"
	"net"
	"strings"
)

// MACPrefix starts the MAC addresses that Argon assigns. It is QEMU's prefix.
const MACPrefix = "52:54:00:"

// IsAssignable reports whether Argon could have assigned a MAC address. Any other address may belong to a server or a router.
func IsAssignable(mac string) bool { return strings.HasPrefix(mac, MACPrefix) }

// ParseMAC parses a MAC address and returns it in the form 52:54:00:12:34:56. It rejects multicast
// addresses and addresses that are not 6 bytes long.
func ParseMAC(text string) (string, error) {
	mac, err := net.ParseMAC(text)
	if err != nil || len(mac) != 6 || mac[0]&1 != 0 {
		return "", fmt.Errorf("invalid MAC address %q (want a unicast address such as 52:54:00:12:34:56)", text)
	}
	return mac.String(), nil
}
