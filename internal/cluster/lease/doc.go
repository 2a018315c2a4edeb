// Package lease maintains a server's lease and elects the cluster's leader. The lease fences the
// server's workloads.
//
// Holder renews the lease and reports its deadline. Gate reports whether the server may act on its
// view of the catalog. Election ties leadership to the lease. Expirer ends the leases of failed servers
// promptly. The caller is responsible for stopping workloads at the deadline.
package lease
