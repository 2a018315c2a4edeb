// Package peer connects to the other servers of the cluster with this server's certificate. It provides
// API clients, dials data ports, and orders the voters for requests that any voter can answer.
//
// Accepting connections belongs to packages dataport and rpc.
package peer
