package network

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/argon-cluster/argon/internal/host/cgroup/loopback"
)

// LocalAddress returns the loopback address and port on this host that are forwarded to a guest's
// port. The result depends only on the arguments, so it need not be stored. A restarted daemon
// computes the same result, even if other ports have been published in the meantime. The server ID
// is an input because several servers may share a host. The probability that two guest ports get
// the same result is 1 in 200 billion.
func LocalAddress(serverID, guestID string, guestPort uint16) netip.AddrPort {
	const firstPort, ports = 10000, 50000
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%s/%d", serverID, guestID, guestPort))
	host, port := binary.BigEndian.Uint32(sum[:4]), binary.BigEndian.Uint32(sum[4:8])%ports
	var address [4]byte
	binary.BigEndian.PutUint32(address[:], loopback.ForwardedPrefix|host%(1<<(32-loopback.ForwardedBits)))
	return netip.AddrPortFrom(netip.AddrFrom4(address), firstPort+uint16(port))
}
