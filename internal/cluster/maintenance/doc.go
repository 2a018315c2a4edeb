// Package maintenance keeps both etcds within their quotas. It compacts and defragments them,
// clears alarms and deletes unreferenced data.
//
// It does not change etcd's membership.
package maintenance
