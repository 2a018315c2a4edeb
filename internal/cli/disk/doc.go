// Package disk implements "argon disk", which manages the servers' storage disks. It parses
// arguments and prints results; cluster rules belong behind the API.
package disk
