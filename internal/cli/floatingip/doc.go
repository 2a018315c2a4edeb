// Package floatingip implements "argon floating-ip", which manages floating IPs. It parses
// arguments and prints results; cluster rules belong behind the API.
package floatingip
