// Package compose converts a Docker Compose project (https://compose-spec.io) to the documents of
// package apply. Every key of the project is translated, or else causes a warning or an error.
//
// The conversion reads local files, but knows nothing about the cluster. Comparing the documents
// with the cluster belongs in package apply. See docs/decisions/0098.
package compose
