package hostnic

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
)

// TrafficBytes returns the total bytes sent and received by each network device of this host, by
// name.
func TrafficBytes() (map[string]uint64, error) {
	links, err := retryDump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list network devices: %w", err)
	}
	bytes := map[string]uint64{}
	for _, l := range links {
		if s := l.Attrs().Statistics; s != nil {
			bytes[l.Attrs().Name] = s.RxBytes + s.TxBytes
		}
	}
	return bytes, nil
}

// Speed returns a NIC's link speed in bytes per second in each direction. It returns 0 if the speed
// is unknown, as for virtual or disconnected NICs.
func Speed(name string) uint64 {
	text, err := os.ReadFile("/sys/class/net/" + name + "/speed")
	if err != nil {
		return 0
	}
	megabits, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 31)
	if err != nil {
		return 0
	}
	return megabits * 1e6 / 8
}
