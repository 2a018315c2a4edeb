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

// accounts has an account of every name: in one nobody hears what is said in others. Servers
// know the same ones without telling each other, as the name makes the account's key, which is
// what nats-server wants to call it. It wants what it is told of accounts to be signed by
// somebody whom it trusts, too. That is this process.
type accounts struct {
	signer nkeys.KeyPair
	// trusted is the signer's public key.
	trusted string
	// describe says what an account may do.
	describe func(*jwt.AccountClaims)
	// secret is the key from which the password of each account is derived.
	secret string
	server *server.Server
}

// newAccounts makes them. A server has to be given to them before it is connected to.
func newAccounts(secret string, describe func(*jwt.AccountClaims)) (*accounts, error) {
	signer, err := nkeys.CreateOperator()
	if err != nil {
		return nil, fmt.Errorf("make a key for accounts: %w", err)
	}
	trusted, err := signer.PublicKey()
	if err != nil {
		return nil, fmt.Errorf("make a key for accounts: %w", err)
	}
	return &accounts{signer: signer, trusted: trusted, describe: describe, secret: secret}, nil
}

// keyOf is what nats-server calls the account of this name.
func keyOf(account string) (string, error) {
	sum := sha256.Sum256([]byte(account))
	key, err := nkeys.FromRawSeed(nkeys.PrefixByteAccount, sum[:])
	if err != nil {
		return "", fmt.Errorf("make the key of account %s: %w", account, err)
	}
	return key.PublicKey()
}

// password derives the password of one account. It is valid for no other account, so a client
// that manages to change its user name, for example with a second CONNECT, is disconnected.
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
	a.describe(claims)
	return claims.Encode(a.signer)
}

// Store implements server.AccountResolver, as do those below.
func (a *accounts) Store(string, string) error { return errors.New("accounts are not stored") }

// IsReadOnly says that there is no Store.
func (a *accounts) IsReadOnly() bool { return true }

// Start does nothing.
func (a *accounts) Start(*server.Server) error { return nil }

// IsTrackingUpdate says that accounts do not change.
func (a *accounts) IsTrackingUpdate() bool { return false }

// Reload does nothing.
func (a *accounts) Reload() error { return nil }

// Close does nothing.
func (a *accounts) Close() {}
