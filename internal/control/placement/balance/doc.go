// Package balance finds what would be better on another server: machines, copies of
// programs, and replicas.
//
// What lives here: plain functions on the catalog's records. What must not: I/O, clocks,
// how things are moved (controller), and which server has room (placement).
//
// # When a move counts
//
// Each server has a share taken of its CPUs, its memory and its disk, each as promised and as
// used, and of its network card. The sum of the squares
// of all shares is the least when all servers are evenly full. A move makes that sum smaller
// by a gain; beside it counts whether a machine gets nearer to its data. A move is worth as
// much as it gains for each part of a server that is moved, so a machine of twice the memory
// has to gain twice as much, and more if it writes much meanwhile.
// One that is worth less than [Least] is not made.
//
// Rules for places come before that sum. A move that takes a replica further from the others, or
// a machine from those that it is to be apart from or to those that it is to be with, is made
// whatever it gains. None is made that does the opposite.
//
// So nothing thrashes: to go back would be worth as much less than nothing, and as each move
// keeps the rules better or makes the same sum smaller, they come to an end.
package balance
