package pki

import (
	"crypto/ed25519"
	"testing"
)

func TestSamePublicKey(t *testing.T) {
	a, _, _ := ed25519.GenerateKey(nil)
	b, _, _ := ed25519.GenerateKey(nil)
	if !SamePublicKey(a, a) {
		t.Error("a key differs from itself")
	}
	if SamePublicKey(a, b) || SamePublicKey(nil, a) {
		t.Error("different keys are equal")
	}
}
