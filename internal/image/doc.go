// Package image stores disk images as raw files on this server.
//
// It detects a file's format, validates and converts the file, stores it durably and transfers it
// between servers. It does not use the catalog: internal/rpc adds images to the catalog. Copying
// images into volumes is left to internal/agent.
package image
