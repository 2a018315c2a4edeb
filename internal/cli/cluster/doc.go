// Package cluster implements "argon cluster" and the other cluster-wide commands: init, join,
// status and upgrade. It parses arguments and prints results; cluster rules belong behind the API.
package cluster
