// Package recovery backs up the catalog, rebuilds a cluster that has lost its quorum, and rejoins
// servers to the rebuilt cluster.
//
// Recovery and Rejoin work on the directory of a stopped server. Failover within a working cluster
// does not belong here.
package recovery
