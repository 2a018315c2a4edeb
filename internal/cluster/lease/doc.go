// Package lease holds a server's lease, which fences its workloads, and elects the cluster's
// leader.
//
// Holder renews the lease and reports its deadline. Gate reports whether the server may act on its
// view of the catalog. Election binds leadership to the lease. Stopping workloads at the deadline
// is the caller's job.
package lease
