// Package firewall implements "argon firewall", which manages firewall rules. It parses arguments
// and prints results; cluster rules belong behind the API.
package firewall
