// Package pki implements the cluster's certificate authority (CA), the identities that certificates
// carry, and a server's TLS credentials.
//
// The package does no I/O. Package identity stores the credentials, and package certs decides when
// to issue and renew certificates.
package pki
