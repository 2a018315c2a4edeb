// Package admission implements join tokens and both sides of the request that admits a server to a
// cluster.
//
// Starting the admitted server belongs to package cluster.
package admission
