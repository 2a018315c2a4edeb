// Package discovery finds this server's own address, and finds the other servers after their
// addresses have changed.
//
// It works while the catalog is unreachable. The caller stores the addresses that it learns.
package discovery
