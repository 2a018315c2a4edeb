// Package secret implements "argon secret", and the flags that pass secrets to apps and machines.
// It parses arguments and prints results; cluster rules belong behind the API.
package secret
