// Package cliflag provides the flags and flag value types that several commands share, such as
// sizes, labels, list filters and --output. A flag that only one noun uses belongs in the package
// of that noun.
package cliflag
