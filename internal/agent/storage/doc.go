// Package storage connects the agent to this server's disks and volume stores. It attaches volumes and
// serves them to guests over NBD, opens a replica store on each disk, and measures disk usage.
//
// The agent decides which volumes and replicas belong here. Replication and the on-disk format belong
// to the packages under internal/volume.
package storage
