package hostmount

import (
	"os"
	"strings"
)

// mountInfo is an entry of a mount table; see proc_pid_mountinfo(5). This package reads the table
// because stat(2) fails or blocks on a dead share.
type mountInfo struct{ device, fileSystem string }

func (m mountInfo) isShare() bool {
	return m.fileSystem == "nfs4" || m.fileSystem == "ceph" || m.fileSystem == "fuse.ceph-fuse"
}

// mountAt returns the topmost mount at path in a process's namespace, or the zero value if there is
// none. The path must contain no symlinks, white space or backslashes.
func mountAt(process, path string) (m mountInfo) {
	table, _ := os.ReadFile("/proc/" + process + "/mountinfo") // a process that has exited has no mounts
	for line := range strings.Lines(string(table)) {
		mount, source, _ := strings.Cut(line, " - ")
		if fields := strings.Fields(mount); len(fields) > 4 && fields[4] == path {
			m.device = fields[2]
			m.fileSystem, _, _ = strings.Cut(source, " ")
		}
	}
	return m
}
