// Package certs manages the lifecycle of certificates in a running cluster: it issues client
// certificates, renews server certificates and rotates the CA.
//
// The X.509 and TLS primitives are in package pki.
package certs
