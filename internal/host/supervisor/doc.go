// Package supervisor implements the small parent process of a server's daemon and guests. The
// supervisor outlives the daemon, restarts it when it exits, and kills the guests when the server's
// lease expires, whatever state the daemon is in.
//
// The package contains both ends of the connection between supervisor and daemon, and enforces the
// deadline until which guests may run. Running processes belongs to package proc, guests to
// hypervisor and leases to cluster. The supervisor knows only processes and a deadline, and stores
// nothing on disk.
//
// The daemon sends a new deadline at every lease renewal. If the deadline passes without being
// extended, the supervisor kills all guests. It kills their cgroups, which covers descendants and
// stopped processes, or their process groups if cgroups are unavailable. If the supervisor itself
// exits, the kernel kills the daemon and the guests (PR_SET_PDEATHSIG), because a guest must not
// run unless it can be fenced in time. If the supervisor hangs, the daemon kills the guests
// (fence.go). If neither can, the host's watchdog does (watchdog.go).
package supervisor

import "errors"

// Sentinel errors.
var (
	// ErrDeadline is returned when guests are not allowed to run because the server has no lease.
	ErrDeadline = errors.New("guests cannot run because this server has no lease from the cluster")
	// ErrUnsupported is returned when the supervisor is too old to support a request.
	ErrUnsupported = errors.New("the supervisor is older than the daemon; fully restart the server to upgrade it")
)
