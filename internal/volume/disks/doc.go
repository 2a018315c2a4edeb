// Package disks manages the disks on which a server stores volumes. It formats, labels, mounts and
// releases them, and monitors their health: I/O errors, hangs, latency and SMART status.
//
// The replicas on a disk belong to package replica. Choosing a disk for a replica belongs to package
// placement.
package disks
