// Package keyrotation runs the leader's loop that rotates the secret encryption key. It switches to the
// new key, re-encrypts the secrets and the seed of the app CA, and retires the old key.
//
// Package secret computes the next step and does the cryptography. Package agent/secrets distributes
// the keys to the servers.
package keyrotation
