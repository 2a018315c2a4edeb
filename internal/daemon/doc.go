// Package daemon is the composition root of a server. It constructs the components, opens the listeners,
// and starts and stops everything in dependency order.
//
// It contains no rules, reconcile loops or adapters; those belong to the components.
//
// A server that has not joined a cluster serves only Init, Join and Status on its Unix socket. After
// Init or Join, the remaining components start in the same process.
package daemon
