// Package query contains one-shot list calls that several commands share. Calls that wait for a
// change belong in package watch.
package query
