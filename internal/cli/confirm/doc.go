// Package confirm asks the user to confirm a destructive operation, and provides the --yes flag
// that skips the prompt. The server, not this package, determines what an operation would destroy.
package confirm
