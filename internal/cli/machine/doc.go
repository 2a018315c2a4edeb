// Package machine implements "argon machine", which manages virtual machines. It parses arguments
// and prints results; cluster rules belong behind the API.
package machine
