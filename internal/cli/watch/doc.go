// Package watch waits for records to change. It follows watch streams, reconnects when a server
// restarts or fails, and polls where there is no stream. One-shot list calls belong in package
// query.
package watch
