// Package services is what the cluster gives to a copy of a program, on a unix socket in it:
// etcd's API, and by plain HTTP keys, locks, who leads, who lives, queues and jobs.
//
// What lives here: what each request means, and what goes when a copy ends. What must not:
// how programs are kept apart (internal/cluster/appetcd), and how copies are started.
//
// docs/programs-contract.md is the description for those who use it.
package services
