// Package cluster is the client library for apps that run on an Argon cluster. It provides a shared
// key-value store, locks, leader election, membership, queues and jobs.
//
//	c := cluster.Connect()
//	lock, err := c.Lock(ctx, "backup")
//
// Each instance reaches the cluster through its own services socket and sees only its own app's
// data. The same socket also serves the etcd API; see [Client.Etcd].
//
// This package is the Go client for the API described in docs/reference/cluster-services.md. For cluster
// administration, use package client.
package cluster
