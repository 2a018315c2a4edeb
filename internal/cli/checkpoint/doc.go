// Package checkpoint implements "argon checkpoint", which lists, shows and removes machine
// checkpoints. It parses arguments and prints results; cluster rules belong behind the API.
package checkpoint
