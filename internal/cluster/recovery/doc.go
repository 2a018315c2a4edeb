// Package recovery backs up the catalog, rebuilds a cluster that has lost its quorum, and lets the
// other servers rejoin the rebuilt cluster.
//
// The Recovery type and the Rejoin function operate on the data directory of a stopped server.
// Failover within a working cluster does not belong in this package.
package recovery
