// Package servers implements the operations on servers: roles, addresses, disks, drain, removal,
// logs and diagnostics. Operations that admit a server to a cluster belong in package clusters.
package servers
