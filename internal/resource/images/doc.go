// Package images implements the operations on images: import, pulls, registry logins, replica
// count, removal and transfer between servers. Image formats and storage belong in package image.
package images
