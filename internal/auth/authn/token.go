// Package authn verifies passwords, TOTP codes, bearer tokens and OpenID Connect logins, and limits
// the rate of attempts. It does not write to the catalog: package logins does.
package authn

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// A token is tokenPrefix, the ID of its credential, an underscore, and two random parts of 130 bits
// each. The prefix lets secret scanners recognize a leaked token.
const (
	tokenPrefix = "argon_"
	partLength  = 26
)

// NewToken returns a token for the credential with the given ID, and the hash to store.
func NewToken(id string) (token string, hash []byte) {
	token = tokenPrefix + id + "_" + rand.Text()[:partLength] + rand.Text()[:partLength]
	sum := sha256.Sum256([]byte(token))
	return token, sum[:]
}

// SplitToken splits a token from NewToken so that each half has one of the random parts.
func SplitToken(token string) (first, second string) {
	return token[:len(token)-partLength], token[len(token)-partLength:]
}

// FindCredential returns the credential that a token proves, or nil. It does not check the expiry.
func FindCredential(st *catalog.State, token string) *argonv1.Credential {
	id, _, _ := strings.Cut(strings.TrimPrefix(token, tokenPrefix), "_")
	sum := sha256.Sum256([]byte(token))
	if c := st.Credentials.Get(id); subtle.ConstantTimeCompare(sum[:], c.GetSecretHash()) == 1 {
		return c
	}
	return nil
}

// Expired reports whether a credential is nil or past its expiry.
func Expired(c *argonv1.Credential, now time.Time) bool { return !now.Before(c.GetExpires().AsTime()) }
