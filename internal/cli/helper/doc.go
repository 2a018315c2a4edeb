// Package helper implements the hidden commands that the daemon runs as child processes: the
// container shim, the container setup helper, the TPM helper and the tunnel. Commands for users
// belong elsewhere.
package helper
