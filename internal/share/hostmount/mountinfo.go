package hostmount

import (
	"fmt"
	"os"

	"github.com/moby/sys/mountinfo"
)

// mountInfo is an entry of a mount table; see proc_pid_mountinfo(5). This package reads the table
// because stat(2) fails or blocks on a dead share.
type mountInfo struct{ device, fileSystem string }

func (m mountInfo) isShare() bool {
	return m.fileSystem == "nfs4" || m.fileSystem == "ceph" || m.fileSystem == "fuse.ceph-fuse"
}

// mountAt returns the topmost mount at path in a process's namespace, or the zero value if there is
// none. The path must contain no symlinks.
func mountAt(process, path string) (top mountInfo) {
	table, err := os.Open("/proc/" + process + "/mountinfo")
	if err != nil {
		return top // A process that has exited has no mounts.
	}
	defer table.Close()
	mounts, _ := mountinfo.GetMountsFromReader(table, nil)
	for _, m := range mounts {
		if m.Mountpoint == path {
			top = mountInfo{fmt.Sprintf("%d:%d", m.Major, m.Minor), m.FSType}
		}
	}
	return top
}
