package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"errors"
	"math/big"
	"testing"
	"time"
)

// Verifying a signature takes time quadratic in the size of an RSA key, and cannot be canceled.
func TestSizeOfRSAKeys(t *testing.T) {
	for bits, accepted := range map[uint]bool{1024: false, 2048: true, 8192: true, 8193: false} {
		key := &rsa.PublicKey{N: new(big.Int).Lsh(big.NewInt(1), bits-1), E: 65537}
		if err := checkPublicKey(key); (err == nil) != accepted {
			t.Errorf("%d bits: got %v", bits, err)
		}
	}
}

func TestKeyIsCheckedBeforeSignature(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P224(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	request, err := requestFor(key)
	if err != nil {
		t.Fatal(err)
	}
	request[len(request)-1]++ // The signature is last.
	if _, err := new(CA).IssueClient(request, Identity{}, time.Hour, time.Now()); !errors.Is(err, errKeyType) {
		t.Errorf("got %v, want %v", err, errKeyType)
	}
}
