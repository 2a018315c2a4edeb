// Package serverstatus writes this server's capacity, usage and capabilities to its record in the catalog,
// and limits the rate of those writes.
//
// The caller supplies the measurements. Disk health and usage are reported by agent/replica.
package serverstatus
