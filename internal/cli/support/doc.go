// Package support implements the command that collects a support bundle. It parses arguments and
// prints results; cluster rules belong behind the API.
package support
