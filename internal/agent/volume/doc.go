// Package volume reconciles this server's volume attachments with the catalog. It attaches a volume
// for a machine, for a client's connection, or for background work such as a resync or scrub. It
// reports the volume's status, and detaches the volume when it is unused.
//
// Replicas belong to agent/replica, and the data path to internal/volume, which is reached through
// Driver. The package never calls into agent/machine: each pass receives the guests as a Guests
// value.
package volume
