// Package leadership decides whether a server caches the whole catalog and whether it is eligible
// to become the leader. It campaigns in the leader election while the server is eligible.
//
// The election protocol belongs to the cluster packages, and the leader's work to package
// controller.
package leadership
