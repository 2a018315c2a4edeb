// Package machine reconciles the guests on this server with the machine records in the catalog. It
// starts, adopts, monitors, reconfigures and stops guests, migrates them, takes and restores
// checkpoints, keeps standbys, and reports machine status. These tasks are in one package because they share one
// state machine per guest (phase.go).
//
// Volume attachments belong to agent/volume, the choice of a server to schedule/placement, and
// everything specific to a hypervisor to its driver.
//
// A guest is named after its machine and the epoch it was started for (GuestID), so a restarted
// daemon can tell from the names alone which guests may continue and which must be killed.
//
// All mutable state is in guestTable, under one lock. Reconciler plans the jobs and handles the
// lifecycle. It delegates to launcher, monitor, hotplug, migrations, checkpoints and protector, which
// hold only their dependencies. A job acquires guest.changing before guestTable.mu, and never blocks
// waiting for guest.changing. A job must not call Volumes while it holds guestTable.mu.
package machine
