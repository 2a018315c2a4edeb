// Package serverops implements the operations on servers: roles, addresses, disks, drain, removal,
// logs and diagnostics. Operations that admit a server to a cluster belong in package clusterops.
package serverops
