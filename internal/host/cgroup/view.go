package cgroup

import (
	"errors"
	"fmt"
	"os"
	"slices"
)

// OwnView returns the directories of this process's cgroups, keyed by the paths at which a
// container expects them under /sys/fs/cgroup. The only key is "." unless the memory or CPU
// controller uses cgroup v1.
func OwnView() (map[string]string, error) {
	mountinfo, errMounts := os.ReadFile("/proc/self/mountinfo")
	self, errSelf := os.ReadFile("/proc/self/cgroup")
	if err := errors.Join(errMounts, errSelf); err != nil {
		return nil, fmt.Errorf("discover cgroups: %w", err)
	}
	return view(parseMounts(string(mountinfo)), parseSelf(string(self))), nil
}

func view(mounts []mount, paths map[string]string) map[string]string {
	if own := ownGroups(mounts, paths); own.v1[memory] == "" && own.v1[cpu] == "" {
		return map[string]string{".": own.v2}
	}
	dirs := map[string]string{}
	// The JVM ignores all limits unless it also finds cpuacct and cpuset.
	for _, controller := range []string{cpu, "cpuacct", "cpuset", memory, pidsController} {
		for _, m := range mounts {
			if dir, ok := m.dir(paths[controller]); ok && slices.Contains(m.controllers, controller) {
				dirs[controller] = dir
				break
			}
		}
	}
	return dirs
}
