package host

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// averagingWindow is the time constant of the moving averages in this package. Older samples decay.
const averagingWindow = 10 * time.Minute

// CPUUsage tracks a moving average of the host's CPU utilization. The zero value is ready to use.
// It is safe for concurrent use.
type CPUUsage struct {
	mu         sync.Mutex
	work, all  uint64 // kernel tick counters at the previous sample
	sampledAt  time.Time
	percentage float64
}

// Percent takes a sample and returns the average utilization across all CPUs, from 0 to 100. Call
// it periodically: each sample covers the time since the previous call. The average starts at 0.
func (b *CPUUsage) Percent(now time.Time) (uint32, error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, fmt.Errorf("read CPU usage: %w", err)
	}
	work, all, err := parseStat(string(text))
	if err != nil {
		return 0, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.sampledAt.IsZero() && all > b.all {
		part := min(1, float64(now.Sub(b.sampledAt))/float64(averagingWindow))
		b.percentage += part * (100*float64(work-b.work)/float64(all-b.all) - b.percentage)
	}
	b.work, b.all, b.sampledAt = work, all, now
	return uint32(b.percentage + 0.5), nil
}

// parseStat parses the first line of /proc/stat (see proc_stat(5)). It returns the busy time and
// the total time, including idle and iowait, in ticks.
func parseStat(text string) (work, all uint64, err error) {
	line, _, _ := strings.Cut(text, "\n")
	fields := strings.Fields(line)
	if len(fields) < 8 || fields[0] != "cpu" {
		return 0, 0, fmt.Errorf("parse /proc/stat: unexpected first line %q", line)
	}
	for i, f := range fields[1:8] { // user nice system idle iowait irq softirq
		n, err := strconv.ParseUint(f, 10, 64)
		if err != nil {
			return 0, 0, fmt.Errorf("parse /proc/stat: %w", err)
		}
		if all += n; i != 3 && i != 4 {
			work += n
		}
	}
	return work, all, nil
}
