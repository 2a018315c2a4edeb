// Package appetcd gives each program an etcd of its own, inside one that all programs share.
//
// What lives here: the names and numbers by which programs' keys and leases are kept
// apart, etcd's services as one program sees them, and how much each may keep. What must
// not: the members of the shared etcd (internal/cluster/membership), and whatever is built on keys,
// such as queues (internal/app/services).
//
// The shared etcd holds:
//
//	programs          the last number that was given to a program
//	program/ID        the number of one
//	data/ID/SPACE/…   what it keeps
//	full, full/ID     nobody, or one program, may put anything more
package appetcd
