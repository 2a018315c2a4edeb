package fabric

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// queueTime bounds the time that a packet waits in the rate limiter's queue.
const queueTime = 100 * time.Millisecond

// setRateLimit limits the traffic to a guest to rate bytes per second, or removes the limit if rate
// is 0. Excess packets are queued (tc-tbf(8)). Package filter limits the other direction.
func (k *kernel) setRateLimit(tap netlink.Link, rate uint64) error {
	index := tap.Attrs().Index
	if is, known := k.rates[index]; known && is == rate {
		return nil
	}
	queue := &netlink.Tbf{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT}}
	if rate == 0 {
		// ENOENT and EINVAL mean that no limit was set.
		if err := k.handle.QdiscDel(queue); err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("remove rate limit: %w", err)
		}
	} else {
		burst := layout.Burst(rate)
		queue.Rate, queue.Buffer = rate, netlink.Xmittime(rate, burst)
		queue.Limit = uint32(min(uint64(burst)+rate*uint64(queueTime)/uint64(time.Second), math.MaxUint32))
		if err := k.handle.QdiscReplace(queue); err != nil { // keeps queued packets
			return fmt.Errorf("set rate limit: %w", err)
		}
	}
	k.rates[index] = rate
	return nil
}
