package host

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sort"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Resources measures the resources that the host offers to volumes and guests.
type Resources struct {
	dir         string
	largestFile uint64 // 0 if unknown
}

// FindResources determines the properties that do not change while the daemon runs. dir is the
// volume directory.
func FindResources(dir string) (Resources, error) {
	largest, err := largestFile(dir)
	return Resources{dir, largest}, err
}

// Measure returns the host's capacity and its total usage by all processes. CPU usage is omitted
// because it changes from second to second.
func (r Resources) Measure() (capacity, used *argonv1.Resources, err error) {
	meminfo, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return nil, nil, fmt.Errorf("read memory info: %w", err)
	}
	total, available, err := parseMeminfo(meminfo)
	if err != nil {
		return nil, nil, err
	}
	var st unix.Statfs_t
	if err := unix.Statfs(r.dir, &st); err != nil {
		return nil, nil, fmt.Errorf("get file system size of %s: %w", r.dir, err)
	}
	capacity = &argonv1.Resources{
		Cpus: uint32(runtime.NumCPU()), MemoryBytes: total, DiskBytes: UsableBytes(&st), LargestFileBytes: r.largestFile,
	}
	used = &argonv1.Resources{MemoryBytes: total - min(total, available), DiskBytes: (st.Blocks - st.Bfree) * uint64(st.Bsize)}
	return capacity, used, nil
}

// UsableBytes returns the size of a file system, excluding the space reserved for root.
func UsableBytes(st *unix.Statfs_t) uint64 {
	return (st.Blocks - st.Bfree + st.Bavail) * uint64(st.Bsize)
}

// largestFile returns the maximum file size in dir in bytes, rounded down to whole MiB. File
// systems do not report this limit, so it is probed with an unnamed temporary file. The result is 0
// if probing is not possible.
func largestFile(dir string) (uint64, error) {
	fd, err := unix.Open(dir, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSPC) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("probe maximum file size in %s: %w", dir, err)
	}
	defer func() { _ = unix.Close(fd) }()
	const mib, most = 1 << 20, 1 << 43 // most is the largest file offset, in MiB.
	refused := sort.Search(most, func(n int) bool { return unix.Ftruncate(fd, int64(n)*mib) != nil })
	return uint64(max(0, refused-1)) * mib, nil
}

// TotalMemory returns the size of the host's memory in bytes. It needs no access to files.
func TotalMemory() uint64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // It fails only for a bad pointer.
	return info.Totalram * uint64(info.Unit)
}

// parseMeminfo parses /proc/meminfo and returns sizes in bytes.
func parseMeminfo(b []byte) (total, available uint64, err error) {
	for line := range strings.Lines(string(b)) {
		name, rest, _ := strings.Cut(line, ":")
		n, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 10, 54)
		if err != nil {
			continue
		}
		switch name {
		case "MemTotal":
			total = n << 10
		case "MemAvailable":
			available = n << 10
		}
	}
	if total == 0 {
		return 0, 0, errors.New("parse /proc/meminfo: missing MemTotal")
	}
	return total, available, nil
}
