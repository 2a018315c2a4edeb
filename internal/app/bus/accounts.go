package bus

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"
)

// accounts is a nats-server account resolver that resolves any name to a NATS account. Accounts
// isolate their messages from each other. nats-server identifies an account by a public key. That
// key is derived from the account's name, so brokers and buses agree on accounts without coordination.
// nats-server also requires account claims to be signed by a trusted NATS operator. This process
// acts as that operator.
type accounts struct {
	signer nkeys.KeyPair
	// trusted is the signer's public key.
	trusted string
	// configure sets an account's limits and subject mappings.
	configure func(*jwt.AccountClaims)
	// secret is the key from which the password of each account is derived.
	secret string
	server *server.Server
}

// newAccounts returns an account resolver. The caller must set its server field before clients
// connect.
func newAccounts(secret string, describe func(*jwt.AccountClaims)) (*accounts, error) {
	signer, err := nkeys.CreateOperator()
	if err != nil {
		return nil, fmt.Errorf("create account signing key: %w", err)
	}
	trusted, err := signer.PublicKey()
	if err != nil {
		return nil, fmt.Errorf("get public account signing key: %w", err)
	}
	return &accounts{signer: signer, trusted: trusted, configure: describe, secret: secret}, nil
}

// keyOf returns the public key by which nats-server identifies the named account.
func keyOf(account string) (string, error) {
	sum := sha256.Sum256([]byte(account))
	key, err := nkeys.FromRawSeed(nkeys.PrefixByteAccount, sum[:])
	if err != nil {
		return "", fmt.Errorf("derive key of account %s: %w", account, err)
	}
	return key.PublicKey()
}

// password derives the password of one account. The password is valid for no other account. A
// client is therefore disconnected if it manages to change its user name, for example with a second
// CONNECT.
func password(secret, accountKey string) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(accountKey))
	return hex.EncodeToString(mac.Sum(nil))
}

// Check implements server.Authentication.
func (a *accounts) Check(c server.ClientAuthentication) bool {
	o := c.GetOpts()
	if subtle.ConstantTimeCompare([]byte(o.Password), []byte(password(a.secret, o.Username))) != 1 {
		return false
	}
	account, err := a.server.LookupAccount(o.Username)
	if err == nil {
		c.RegisterUser(&server.User{Username: o.Username, Account: account})
	}
	return err == nil
}

// Fetch implements server.AccountResolver.
func (a *accounts) Fetch(name string) (string, error) {
	claims := jwt.NewAccountClaims(name)
	a.configure(claims)
	return claims.Encode(a.signer)
}

// Store implements server.AccountResolver. It always fails.
func (a *accounts) Store(string, string) error {
	return errors.New("the message bus does not support storing NATS accounts")
}

// IsReadOnly implements server.AccountResolver. Store is not supported.
func (a *accounts) IsReadOnly() bool { return true }

// Start implements server.AccountResolver. It does nothing.
func (a *accounts) Start(*server.Server) error { return nil }

// IsTrackingUpdate implements server.AccountResolver. Accounts never change.
func (a *accounts) IsTrackingUpdate() bool { return false }

// Reload implements server.AccountResolver. It does nothing.
func (a *accounts) Reload() error { return nil }

// Close implements server.AccountResolver. It does nothing.
func (a *accounts) Close() {}
