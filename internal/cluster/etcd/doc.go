// Package etcd runs the embedded etcd members of a server and connects to them. A cluster has two
// etcds: one stores the catalog, and the other stores the data of apps.
//
// Member starts and stops one local member. Session holds the clients of a running server. Package
// membership decides which servers are members, and package access decides which requests they
// accept.
package etcd
