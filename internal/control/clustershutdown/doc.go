// Package clustershutdown advances the record of a cluster shutdown (Cluster.shutdown): it stops
// the workloads by ascending priority, detects that the servers have restarted, and starts the
// workloads by descending priority.
//
// The package only writes that record. The agents stop and start the guests, and the controller
// suspends placement. See docs/decisions/0083.
package clustershutdown
