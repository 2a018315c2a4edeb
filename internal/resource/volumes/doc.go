// Package volumes implements the operations on volumes and snapshots, including import, export
// and the guest file system freeze during a snapshot. Other operation packages use it to create and
// remove volumes in their own transactions. Replication and storage formats belong under
// internal/volume.
package volumes
