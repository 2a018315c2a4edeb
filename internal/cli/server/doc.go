// Package server implements "argon server", which runs and installs the daemon and manages the
// cluster's servers. It parses arguments and prints results; cluster rules belong behind the API.
package server
