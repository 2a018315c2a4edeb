// Package sim runs the volume protocol in a deterministic simulation. The primary's core (mirror),
// the replica logic (replica) and the file format (layer, on a simulated file system) are
// production code. The network, the disks, the catalog, time and randomness are simulated. A seed
// always produces the same run.
//
// The package contains the simulated cluster, the faults and the consistency checker. It must not
// contain any protocol logic. The checker knows only what a client observes.
//
// Add new kinds of faults to faults.go. The code that drives the primary's core belongs in
// primary.go, and must stay equivalent to mirror.Attachment.
package sim
