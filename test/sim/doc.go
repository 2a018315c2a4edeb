// Package sim runs clusters of thousands of servers in one process, to find out what grows with
// them.
//
// Real are what all servers share: the voters with their etcd, its client, the catalog and its
// views, leases, the election, the controller with its placement, and what voters tell the other
// servers (docs/decisions/0035). Made up are the servers: each holds its lease and follows its
// records as a real one does, but its guests and disks are entries in a table (server.go). As many as
// there is room for run the real agent (host.go), the others a stand-in that writes the same records.
//
// What lives here: made-up records, those servers, the faults that a run makes, and what must hold
// all the while. What must not: rules of the cluster.
package sim
