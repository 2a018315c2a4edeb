// Package balance finds the machines, app instances and replicas that should move to another
// server.
//
// It contains only pure functions of catalog records, without I/O or clocks. Executing moves
// belongs in package controller, and deciding where a workload fits belongs in package placement.
//
// # Scoring
//
// Each server has a utilization for CPU, memory and disk, both as allocated and as used, and for
// its NIC. The sum of the squares of all utilizations is lowest when the servers are evenly loaded.
// A move's gain is the reduction of that sum, plus a bonus if the move brings a machine closer to
// its data. A move's worth is its gain divided by its size, measured as a fraction of a server. A
// machine with twice the memory must therefore gain twice as much, and more if it writes heavily
// during the migration. A move that is worth less than [MinWorth] is not made.
//
// Placement rules take precedence over that sum. A move that improves zone spread, anti-affinity or
// affinity is made regardless of its gain, and a move that worsens them is never made.
//
// Rebalancing therefore does not thrash. Reversing a move would have a negative worth of the same
// size. Every move either satisfies the rules better or reduces the same sum, so the process
// terminates.
package balance
