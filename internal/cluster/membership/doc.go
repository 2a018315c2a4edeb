// Package membership decides which servers are voters, members of the app etcd and relays, and
// starts or stops this server's etcd members to match.
//
// Adding a server to the cluster belongs to package admission, and running etcd to package etcd.
package membership
