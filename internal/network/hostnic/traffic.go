package hostnic

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
)

// Carried is how many bytes each network device of this host has sent and received, by its name.
func Carried() (map[string]uint64, error) {
	links, err := whole(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list the network devices: %w", err)
	}
	bytes := map[string]uint64{}
	for _, l := range links {
		if s := l.Attrs().Statistics; s != nil {
			bytes[l.Attrs().Name] = s.RxBytes + s.TxBytes
		}
	}
	return bytes, nil
}

// Speed is how many bytes a card carries in a second, each way; 0 if it does not say, as virtual
// ones and those without a cable do.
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
