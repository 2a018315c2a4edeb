package hostnic

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/netdump"
)

// Traffic holds the counters of a network device.
type Traffic struct {
	ReceivedBytes, SentBytes uint64
	// Physical is false for bridges, bonds, tunnels, loopback and other virtual devices.
	Physical bool
}

// ReadTraffic returns the counters of each network device of this host, by name.
func ReadTraffic() (map[string]Traffic, error) {
	links, err := netdump.Retry(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list network devices: %w", err)
	}
	devices := map[string]Traffic{}
	for _, l := range links {
		if s := l.Attrs().Statistics; s != nil {
			physical := l.Type() == "device" && l.Attrs().Flags&net.FlagLoopback == 0
			devices[l.Attrs().Name] = Traffic{ReceivedBytes: s.RxBytes, SentBytes: s.TxBytes, Physical: physical}
		}
	}
	return devices, nil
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
