// Package notify reports the cluster's warnings to webhooks and by email.
//
// The leader compares the current warnings with the open incidents in each notifier's record, sends
// the difference, and then updates the record. Delivery is therefore at least once. See decision 0095.
package notify
