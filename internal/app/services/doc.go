// Package services provides cluster services to an app instance on its services socket: the etcd
// API, and a plain HTTP API for keys, locks, leader election, membership, queues and jobs.
//
// The package defines the semantics of each request and the cleanup when an instance exits.
// Isolation between apps belongs in internal/cluster/appetcd, and instances are started elsewhere.
//
// See docs/reference/cluster-services.md for the user documentation.
package services
