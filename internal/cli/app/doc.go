// Package app implements "argon app", which runs and manages containerized apps and their
// instances. It parses arguments and prints results; cluster rules belong behind the API.
package app
