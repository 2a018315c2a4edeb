// Package image stores disk images as raw files on this server.
//
// It detects a file's format, validates and converts it, stores it durably and transfers it between
// servers. It does not use the catalog (internal/rpc records images) or copy images into volumes
// (internal/agent does).
package image
