// Package leadership decides whether a server holds the whole catalog and whether it may become the
// leader, and campaigns for as long as it may.
//
// The election protocol belongs to the cluster packages, and the leader's work to package controller.
package leadership
