// Package supervisor implements the small parent process of a server's daemon and guests. The
// supervisor outlives the daemon, restarts it when it exits, and freezes the guests when the
// server's lease expires, whatever state the daemon is in.
//
// The package contains both ends of the connection between supervisor and daemon. Running processes
// belongs to package proc, guests to hypervisor, leases to cluster, and the decision to resume a
// guest or to exempt it from fencing to agent/fence. The supervisor knows only processes and
// deadlines, and stores nothing on disk.
//
// The daemon sends a new deadline at every lease renewal. If the deadline passes, the supervisor
// freezes the cgroup of every guest that has no permit of its own (fence.go). A new lease does not
// thaw these guests: the daemon must resume or kill each of them. A guest that cannot be frozen is
// killed. If the supervisor itself exits, the kernel kills the daemon and the guests
// (PR_SET_PDEATHSIG), because a guest must not run unless it can be fenced in time. If the
// supervisor hangs, the daemon freezes the guests (backstop.go). If neither can, the watchdog resets
// the host (watchdog.go).
package supervisor

import "errors"

// Sentinel errors.
var (
	// ErrDeadline is returned when guests are not allowed to run because the server has no lease.
	ErrDeadline = errors.New("guests cannot run because this server has no lease from the cluster")
	// ErrUnsupported is returned when the supervisor is too old to support a request.
	ErrUnsupported = errors.New("the supervisor is older than the daemon; fully restart the server to upgrade it")
)
