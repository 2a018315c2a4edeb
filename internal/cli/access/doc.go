// Package access implements "argon client" and "argon token", which manage client certificates and
// join tokens. It parses arguments and prints results; cluster rules belong behind the API.
package access
