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

// Usage is the resource usage of a cgroup.
type Usage struct {
	// CPU is the cumulative CPU time.
	CPU time.Duration
	// MemoryBytes excludes the page cache, which the host can reclaim. It is 0 if unknown.
	MemoryBytes uint64
}

// ReadUsage returns the total usage of each given process's cgroup. It omits processes that have
// exited or whose v2 cgroup is not visible.
func ReadUsage(pids map[string]int) (map[string]Usage, error) {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, fmt.Errorf("discover cgroups: %w", err)
	}
	parsed, used := parseMounts(string(mounts)), map[string]Usage{}
	for id, pid := range pids {
		self, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		if err != nil {
			continue
		}
		own := ownGroups(parsed, parseSelf(string(self)))
		if stat, err := os.ReadFile(filepath.Join(own.v2, "cpu.stat")); own.v2 != "" && err == nil {
			if d, ok := parseUsage(string(stat)); ok {
				// Missing without the memory controller.
				held, _ := os.ReadFile(filepath.Join(cmp.Or(own.v1[memory], own.v2), "memory.stat"))
				used[id] = Usage{CPU: d, MemoryBytes: parseMemory(string(held))}
			}
		}
	}
	return used, nil
}

// DirOf returns the directory of a process's v2 cgroup.
func DirOf(pid int) (string, error) {
	mounts, mountsErr := os.ReadFile("/proc/self/mountinfo")
	self, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	dir := ownGroups(parseMounts(string(mounts)), parseSelf(string(self))).v2
	if dir == "" {
		return "", fmt.Errorf("find the v2 cgroup of process %d: %w", pid, cmp.Or(mountsErr, err, os.ErrNotExist))
	}
	return dir, nil
}

// parseUsage returns the CPU time from cpu.stat, which is in microseconds (cgroup-v2, "CPU
// Interface Files").
func parseUsage(stat string) (time.Duration, bool) {
	for line := range strings.Lines(stat) {
		if text, ok := strings.CutPrefix(line, "usage_usec "); ok {
			n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
			return time.Duration(n) * time.Microsecond, err == nil
		}
	}
	return 0, false
}

// parseMemory parses a v1 or v2 memory.stat. In v1, only the total_ fields include child cgroups.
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
