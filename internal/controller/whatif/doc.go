// Package whatif predicts how a cluster reacts when servers are lost or added. It runs the
// controller's planner on a copy of the catalog and assumes that every server carries out its
// assignments immediately.
//
// It does no I/O. The simulated cluster that runs real voters and agents is in test/sim.
package whatif
