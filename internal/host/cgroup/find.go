package cgroup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// This file parses /proc to find the cgroups that this process belongs to.

// mount is a mounted cgroup hierarchy.
type mount struct {
	v2          bool
	controllers []string // cgroup v1 only
	// root is the path within the cgroup hierarchy that is mounted, and point is the mount point.
	root, point string
}

// groups holds a process's cgroup directories: one for v2, and one per controller for v1.
type groups struct {
	v2 string
	v1 map[string]string
}

// parseMounts finds the hierarchies in /proc/self/mountinfo (proc_pid_mountinfo(5)).
func parseMounts(mountinfo string) []mount {
	var mounts []mount
	for line := range strings.Lines(mountinfo) {
		before, after, ok := strings.Cut(line, " - ")
		left, right := strings.Fields(before), strings.Fields(after)
		if !ok || len(left) < 5 || len(right) < 3 {
			continue
		}
		m := mount{root: unescape(left[3]), point: unescape(left[4])}
		switch right[0] {
		case "cgroup2":
			m.v2 = true
		case "cgroup":
			m.controllers = strings.Split(right[2], ",")
		default:
			continue
		}
		mounts = append(mounts, m)
	}
	return mounts
}

// unescape decodes the octal escapes that mountinfo uses for whitespace and backslashes.
func unescape(s string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(s)
}

// parseSelf parses /proc/self/cgroup (cgroups(7)) into a map from controller to path. The v2 path
// has the empty key.
func parseSelf(self string) map[string]string {
	paths := map[string]string{}
	for line := range strings.Lines(self) {
		parts := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
		if len(parts) != 3 {
			continue
		}
		for controller := range strings.SplitSeq(parts[1], ",") {
			paths[controller] = parts[2]
		}
	}
	return paths
}

// ownGroups returns the directories of the process's cgroups, omitting those that no mount exposes.
func ownGroups(mounts []mount, paths map[string]string) groups {
	own := groups{v1: map[string]string{}}
	for _, m := range mounts {
		if path, ok := paths[""]; m.v2 && ok {
			if dir, ok := m.dir(path); ok && own.v2 == "" {
				own.v2 = dir
			}
		}
		for _, controller := range []string{cpu, memory, pidsController, freezer} {
			path, ok := paths[controller]
			if !ok || !slices.Contains(m.controllers, controller) || own.v1[controller] != "" {
				continue
			}
			if dir, ok := m.dir(path); ok {
				own.v1[controller] = dir
			}
		}
	}
	return own
}

// dir returns the directory of the cgroup at path. It returns false if the cgroup is outside the
// mounted subtree.
func (m mount) dir(path string) (string, bool) {
	rel, err := filepath.Rel(m.root, path)
	if err != nil || rel == ".." || strings.HasPrefix(rel, "../") {
		return "", false
	}
	return filepath.Join(m.point, rel), true
}

// hasController reports whether the v2 cgroup at dir can delegate the controller.
func hasController(dir, controller string) bool {
	data, err := os.ReadFile(filepath.Join(dir, "cgroup.controllers"))
	return err == nil && slices.Contains(strings.Fields(string(data)), controller)
}
