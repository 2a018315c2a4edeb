// Package secrets implements the operations on secrets and the rotation of their encryption keys.
// The encryption itself belongs in package secret.
package secrets
