// Package snapshot implements "argon snapshot" and "argon machine snapshot", which manage volume
// snapshots. It parses arguments and prints results; cluster rules belong behind the API.
package snapshot
