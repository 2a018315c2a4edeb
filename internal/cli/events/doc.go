// Package events implements "argon events" and "argon logs", which show cluster events and server
// logs. It parses arguments and prints results; cluster rules belong behind the API.
package events
