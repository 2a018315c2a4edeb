// Package secrets keeps this server's secret encryption keys in sync with the catalog and decrypts the
// secrets that its workloads use.
//
// Key rotation belongs to package keyrotation, and the cryptography to package cluster/secret.
package secrets
