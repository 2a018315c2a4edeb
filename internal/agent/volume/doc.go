// Package volume reconciles this server's volume attachments with the catalog. It attaches a volume for a
// machine, a user's connection or maintenance, reports its status, and detaches it when it is unused.
//
// Replicas belong to agent/replica, and the data path to internal/volume, which is reached through Driver.
// The package never calls into agent/machine: each pass receives the guests as a Guests value.
package volume
