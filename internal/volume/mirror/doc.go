// Package mirror implements the primary's side of the volume replication protocol; package replica
// implements the other side. The protocol is primary-backup replication with an external
// configuration master (PacificA, Lin et al., MSR-TR-2008-25). The catalog records the primary (by
// epoch) and the replicas that hold every acknowledged write (the in-sync set). The primary sends
// every write to all of them.
//
// All protocol decisions are made in Core, a state machine without I/O, goroutines or clocks that
// takes events and returns effects. Attachment is a thin shell that runs a Core over real
// connections and the real catalog. Package sim runs the same Core and the same replica code in a
// simulation.
//
// This package covers attaching, reads, writes, flushes, changes to the in-sync set, resync of
// stale replicas, promises, and detaching. It does not contain the on-disk format (layer), the rules of a
// single replica (replica), framing (wire), or replica placement (controller, placement).
//
// Rules I1 to I11 are defined in docs/internals/replication.md. Comments cite a rule where code exists
// because of it.
package mirror
