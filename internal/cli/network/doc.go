// Package network implements "argon network", which manages overlay and bridged networks. It
// parses arguments and prints results; cluster rules belong behind the API.
package network
