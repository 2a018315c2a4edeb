// Package image implements "argon image". It also imports an image when another command receives a
// file or URL in place of an image name. It parses arguments and prints results; cluster rules
// belong behind the API.
package image
