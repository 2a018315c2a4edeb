// Package image implements "argon image", and imports the images that other commands are given as
// a file or URL. It parses arguments and prints results; cluster rules belong behind the API.
package image
