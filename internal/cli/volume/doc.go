// Package volume implements "argon volume", which manages, imports and exports volumes. It parses
// arguments and prints results; cluster rules belong behind the API.
package volume
