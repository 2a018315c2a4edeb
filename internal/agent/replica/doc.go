// Package replica reconciles the replicas on this server, and the disks that hold them, with the catalog.
// It creates and deletes replicas, flattens and compacts them, and reports disk health and usage.
//
// Attaching a volume belongs to agent/volume. Choosing the servers for replicas belongs to schedule/placement.
package replica
