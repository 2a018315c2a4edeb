package container

import (
	"cmp"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

const (
	// DefaultLayerBytes is the default size of a container's writable layer.
	DefaultLayerBytes = 1 << 30
	// DefaultPidsLimit is the default limit on a container's processes and threads.
	DefaultPidsLimit = 2048
	// helperTasks and volumeTasks are allowances that are added to a container's cgroup pids limit.
	// They are needed because, with cgroup v1, the helper processes share the container's pids
	// cgroup. helperTasks covers the threads of the shim, the setup helper and runc. volumeTasks is
	// added once for each mount, and covers the process that may be needed to serve that volume.
	helperTasks, volumeTasks = 64, 32
)

// setDefaults fills in the limits and variables that s leaves unset, and adds its user to LargeIDs.
func (s *Spec) setDefaults() {
	s.LayerBytes = cmp.Or(s.LayerBytes, DefaultLayerBytes)
	s.LargeIDs = runc.LargeIDs(s.User, s.Groups, s.LargeIDs)
	s.PidsLimit = cmp.Or(s.PidsLimit, DefaultPidsLimit)
	s.ShmBytes = cmp.Or(s.ShmBytes, runopts.DefaultShmBytes(s.Limits.MemoryBytes))
	s.Env = append([]string{"HOSTNAME=" + s.NodeName()}, s.Env...) // the last value of a variable applies
}

// cgroupLimits returns the limits of the shim's cgroup.
//
// Two limits protect against fork bombs. RLIMIT_NPROC restricts each user in the container to
// PidsLimit processes. The cgroup's pids limit is higher, so the helper processes can still start
// threads during an ordinary fork bomb. The cgroup's limit stops a container that forks under many
// user IDs.
func (s *Spec) cgroupLimits() cgroup.Limits {
	l := s.Limits
	l.Pids = s.PidsLimit + helperTasks + volumeTasks*uint32(len(s.Mounts))
	for _, m := range s.Shares {
		if m.Ceph == nil || !m.Ceph.FUSE {
			continue
		}
		if l.Pids += cephFUSETasks; l.MemoryBytes != 0 {
			l.MemoryBytes += cephFUSEMemory
		}
	}
	return l
}

// A ceph-fuse process runs in the container's cgroup, and each raises the limits by these amounts.
const cephFUSETasks, cephFUSEMemory = 128, 256 << 20
