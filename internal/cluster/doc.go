// Package cluster makes a server a member of a cluster. Member creates or joins a cluster, starts
// and stops the server's connection to it, and connects the components in the subpackages:
//
//   - pki and certs: the CA, TLS credentials, certificate renewal and CA rotation
//   - identity: the server's files and the addresses of its peers
//   - multipath: failover between the main address and the data address of a server
//   - redundancy: events and metrics about servers that have lost one of those two networks
//   - etcd, access and maintenance: the embedded etcds, their access control and their quotas
//   - admission and discovery: join tokens, joining, and finding servers that have moved
//   - enrollment: Init, Join and address changes on a running server; it drives Member for the daemon
//   - membership: which servers vote
//   - lease: the server's lease and leader election
//   - recovery: backup, restore and recovery from the loss of quorum
//
// Workloads, volumes and API handlers do not belong here.
package cluster
