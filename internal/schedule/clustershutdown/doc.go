// Package clustershutdown decides the next step of a cluster shutdown (Cluster.shutdown): it stops
// the workloads by ascending priority, detects that the servers have restarted, and starts the
// workloads by descending priority.
//
// The controller writes that record and suspends placement, and the agents stop and start the
// guests. See docs/decisions/0083.
package clustershutdown
