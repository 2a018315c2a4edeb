// Package agent runs the loop that reconciles this server with the catalog. The decisions and the state are
// in one subpackage per kind: machine, volume, replica and image. Package reconcile runs their jobs. Deciding
// where a workload or replica is placed belongs to internal/schedule.
//
// The loop is level-triggered. After a relevant catalog change, a finished job or a tick, it runs a pass, in
// which each reconciler compares the records with local state and plans at most one job per key. Each job
// runs in its own goroutine, so a slow machine delays no other. A job may be killed at any line, and the next
// pass continues from the actual state. A cancelable job is canceled when it is no longer planned.
//
// # Lock order
//
// Each reconciler has one mutex, and so has the job runner. They are acquired in this order:
//
//	machine, volume, replica, image, runner
//
// A pass holds all five, from before it reads any state until it has started and canceled its jobs. It thus
// sees one consistent snapshot, and no job changes state or finishes while the plan is made. During a pass,
// reconcilers query each other only through their Pass values, whose methods take no lock.
//
// Outside a pass, code holds at most one reconciler's mutex, and may take the runner's mutex under it. A
// reconciler releases its mutex before it calls another reconciler.
//
// # Invariants across kinds
//
//   - Discovery. No pass runs until every Scan has succeeded. A guest that was missed could be started twice.
//   - Fencing. The Gate is read once per pass, after all locks are held, for the revision that the pass uses.
//     Machines and volumes get the same answer. Without the lease, no guest is started and no volume is
//     attached. Guests of an old epoch are still killed.
//   - Start order. Volumes are planned before machines. A guest starts only when all its volumes are ready.
//   - Stop order. A machine's volumes stay attached until its guest has exited and was reaped, even if the
//     guest has an old epoch. If an attachment fails, the guest is killed first and the attachment is dropped
//     afterwards. A hot-unplugged volume is detached only when the record shows that the guest released it.
//   - Live migration is the exception to the stop order. The source marks the paused guest as handing over,
//     the next pass detaches its volumes, and the assignment changes only after all were detached cleanly.
//   - Daemon exit. Run waits for all jobs before it detaches the volumes, so that no attach can follow.
//     Guests keep running, and their I/O waits for the next daemon.
package agent
