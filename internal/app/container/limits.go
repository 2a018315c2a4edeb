package container

import (
	"cmp"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

const (
	// DefaultLayerBytes is the default size of a container's writable layer.
	DefaultLayerBytes = 1 << 30
	// DefaultPidsLimit is the default limit on a container's processes and threads.
	DefaultPidsLimit = 2048
	// helperTasks is added to the cgroup's limit for the threads of the shim, the setup helper and
	// runc, and volumeTasks for each process that may serve a mount. With cgroup v1 they share the
	// container's pids cgroup.
	helperTasks, volumeTasks = 64, 32
)

// setDefaults fills in the limits that s leaves unset.
func (s *Spec) setDefaults() {
	s.LayerBytes = cmp.Or(s.LayerBytes, DefaultLayerBytes)
	s.PidsLimit = cmp.Or(s.PidsLimit, DefaultPidsLimit)
}

// cgroupLimits returns the limits of the shim's cgroup. RLIMIT_NPROC stops each of the container's
// users at PidsLimit, which leaves the helpers able to start threads during an ordinary fork bomb.
// The cgroup also stops a container that uses many user IDs.
func (s *Spec) cgroupLimits() cgroup.Limits {
	l := s.Limits
	l.Pids = s.PidsLimit + helperTasks + volumeTasks*uint32(len(s.Mounts))
	return l
}
