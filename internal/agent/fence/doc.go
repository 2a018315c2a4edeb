// Package fence decides what happens to this server's guests when its lease lapses
// (docs/decisions/0078).
//
// The supervisor freezes every guest at the lease deadline unless the guest has a permit. This
// package gives permits to the guests that no other server can start, or that may safely run twice
// (permit.go). Once the server has a lease again, it resumes each guest whose assignment is
// unchanged, kills the others, and reports the outage (recover.go).
//
// Freezing belongs to host/supervisor, blocking traffic to agent/network, and promises to the volume
// stores. Unless noted otherwise, a time.Duration that names a point in time is CLOCK_BOOTTIME.
package fence
