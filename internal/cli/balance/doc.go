// Package balance implements "argon balance", which shows and triggers rebalancing. It parses
// arguments and prints results; cluster rules belong behind the API.
package balance
