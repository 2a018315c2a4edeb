// Package sim runs clusters of thousands of servers in one process, to find the costs that grow
// with cluster size.
//
// The shared components are real: the voters and their etcd, the etcd client, the catalog and its
// views, leases, the election, the controller and placement, and the distribution of the catalog to
// other servers (docs/decisions/0035). The servers are simulated. Each holds its lease and receives
// updates to its catalog records like a real server, but its guests and disks are only table
// entries (server.go). The real agent runs on as many servers as resources allow (host.go). The
// others run a stub that writes the same records.
//
// The package contains synthetic records, the simulated servers, fault injection and invariant
// checks. It must not contain any cluster logic.
package sim
