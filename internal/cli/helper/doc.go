// Package helper implements the hidden commands that a server runs as child processes, such as the
// container shim, the proxy and the TPM helper. Commands for users belong elsewhere.
package helper
