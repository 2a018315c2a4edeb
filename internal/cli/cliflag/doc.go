// Package cliflag provides the flags and flag value types that several commands share, such as
// sizes, labels, list filters and --output. A flag that only one command group uses belongs in that
// group's package.
package cliflag
