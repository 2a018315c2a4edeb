// Package shutdown coordinates a graceful stop of this server with the cluster. It drains the server, waits
// until stopping is safe, and lifts the drain after the next start. If all servers stop together,
// it begins a cluster shutdown instead of a drain.
//
// The controller moves the machines, and agent/machine stops the guests that remain.
package shutdown
