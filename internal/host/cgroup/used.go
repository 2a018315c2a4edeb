package cgroup

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// Use is what a group takes.
type Use struct {
	// CPU is how long processors have worked for it.
	CPU time.Duration
	// MemoryBytes leaves out cached files, which the host takes back when it needs to. 0: not known.
	MemoryBytes uint64
}

// Used is what the groups of some processes take, all that is in them
// included. Those that have ended, or whose groups of version 2 can't be seen, are left out.
func Used(pids map[string]int) (map[string]Use, error) {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, fmt.Errorf("finding out about control groups: %w", err)
	}
	parsed, used := parseMounts(string(mounts)), map[string]Use{}
	for id, pid := range pids {
		self, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		if err != nil {
			continue
		}
		own := ownGroups(parsed, parseSelf(string(self)))
		if stat, err := os.ReadFile(filepath.Join(own.v2, "cpu.stat")); own.v2 != "" && err == nil {
			if d, ok := parseUsage(string(stat)); ok {
				held, _ := os.ReadFile(filepath.Join(cmp.Or(own.v1[memory], own.v2), "memory.stat")) // none without the controller
				used[id] = Use{CPU: d, MemoryBytes: parseMemory(string(held))}
			}
		}
	}
	return used, nil
}

// parseUsage reads cpu.stat (cgroup-v2, "CPU Interface Files"), which has microseconds.
func parseUsage(stat string) (time.Duration, bool) {
	for line := range strings.Lines(stat) {
		if text, ok := strings.CutPrefix(line, "usage_usec "); ok {
			n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
			return time.Duration(n) * time.Microsecond, err == nil
		}
	}
	return 0, false
}

// parseMemory reads memory.stat of either version. In version 1 only the totals have the groups below.
func parseMemory(stat string) uint64 {
	bytes := map[string]uint64{}
	for line := range strings.Lines(stat) {
		name, text, _ := strings.Cut(strings.TrimSpace(line), " ")
		if n, err := strconv.ParseUint(text, 10, 62); err == nil {
			bytes[name] = n
		}
	}
	return max(bytes["anon"]+bytes["shmem"], bytes["total_rss"]+bytes["total_shmem"])
}
