// Package secret encrypts and decrypts the secrets stored in the catalog, and manages the
// encryption keys in a server's data directory. Package resource/secrets implements the operations on
// secrets, and package agent/secrets decrypts them for workloads.
//
// Every server with the vote role has the current encryption key. The catalog stores only the key's
// ID, so a copy of the catalog reveals no secrets. A value that was encrypted with an earlier key
// stays readable as long as some server has that key.
package secret

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Dir returns the key directory within the given data directory. Each key is stored in a file named
// after its ID.
func Dir(data string) string { return filepath.Join(data, "secret-keys") }

// keySize is the size of an AES-256 key in bytes.
const keySize = 32

// Keys is a server's store of secret encryption keys. It is safe for concurrent use.
type Keys struct {
	// Dir is the directory that contains the key files.
	Dir string
	// Fetch asks the other servers for a key that this server does not have.
	Fetch func(ctx context.Context, id string) ([]byte, error)
}

// ErrNoKey is returned when no reachable server has the key.
var ErrNoKey = errors.New("no reachable server has the secret's encryption key")

// idOf returns the ID of a key. The ID identifies the key without revealing anything about it.
func idOf(key []byte) string {
	sum := sha256.Sum256(append([]byte("argon secret key\n"), key...))
	return hex.EncodeToString(sum[:8])
}

// Generate creates and stores a new key.
func (k *Keys) Generate() (id string, err error) {
	key := make([]byte, keySize)
	_, _ = rand.Read(key) // never fails
	return idOf(key), k.store(key)
}

// Delete removes a key that is no longer in use. A missing key is not an error.
func (k *Keys) Delete(id string) error {
	if err := os.Remove(filepath.Join(k.Dir, filepath.Base(id))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete secret encryption key: %w", err)
	}
	return nil
}

// DeleteAll deletes every key from this server.
func (k *Keys) DeleteAll() error {
	if err := os.RemoveAll(k.Dir); err != nil {
		return fmt.Errorf("delete the secret encryption keys: %w", err)
	}
	return nil
}

func (k *Keys) store(key []byte) error {
	err := os.MkdirAll(k.Dir, 0o700)
	if err == nil {
		err = renameio.WriteFile(filepath.Join(k.Dir, idOf(key)), []byte(hex.EncodeToString(key)+"\n"), 0o600)
	}
	if err == nil {
		err = syncDir(k.Dir) // Other servers may delete an earlier key once this one is stored.
	}
	if err != nil {
		return fmt.Errorf("write secret encryption key: %w", err)
	}
	return nil
}

// syncDir makes a directory's entries durable.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Local returns a key from local storage. The error wraps fs.ErrNotExist if this server does not
// have the key.
func (k *Keys) Local(id string) ([]byte, error) {
	if b, err := hex.DecodeString(id); err != nil || len(b) != 8 {
		return nil, fmt.Errorf("invalid secret encryption key ID %q: %w", id, fs.ErrNotExist)
	}
	path := filepath.Join(k.Dir, id)
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read secret encryption key: %w", err)
	}
	key, err := hex.DecodeString(string(bytes.TrimSpace(text)))
	if err != nil || len(key) != keySize || idOf(key) != id {
		return nil, fmt.Errorf("key file %s is corrupt: copy it from another server", path)
	}
	return key, nil
}

// Get returns a key, fetching it from another server and storing it locally if necessary. It
// returns ErrNoKey if no reachable server has the key.
func (k *Keys) Get(ctx context.Context, id string) ([]byte, error) {
	key, err := k.Local(id)
	if !errors.Is(err, fs.ErrNotExist) {
		return key, err
	}
	key, err = k.Fetch(ctx, id)
	if err != nil {
		return nil, err
	}
	if len(key) != keySize || idOf(key) != id {
		return nil, fmt.Errorf("fetched key does not match ID %s: %w", id, ErrNoKey)
	}
	return key, k.store(key)
}

// Add encrypts value with the given key and appends it to s as a new version.
func (k *Keys) Add(ctx context.Context, keyID string, s *catalogv1.Secret, value []byte, now time.Time) error {
	aead, err := k.cipher(ctx, keyID)
	if err != nil {
		return err
	}
	next := &argonv1.SecretValue{Version: Latest(s) + 1, Since: timestamppb.New(now), KeyId: keyID}
	next.Ciphertext = aead.Seal(nil, nil, value, additionalData(s, next.GetVersion()))
	s.Values = append(s.Values, next)
	return nil
}

// Open decrypts the given version of a secret.
func (k *Keys) Open(ctx context.Context, s *catalogv1.Secret, version uint32) ([]byte, error) {
	for _, v := range s.GetValues() {
		if v.GetVersion() != version {
			continue
		}
		aead, err := k.cipher(ctx, v.GetKeyId())
		if err != nil {
			return nil, fmt.Errorf("secret %s: %w", s.GetMeta().GetName(), err)
		}
		value, err := aead.Open(nil, nil, v.GetCiphertext(), additionalData(s, version))
		if err != nil {
			return nil, fmt.Errorf("secret %s is corrupt: set it again", s.GetMeta().GetName())
		}
		return value, nil
	}
	return nil, fmt.Errorf("secret %s no longer has version %d: restart the workloads that use it", s.GetMeta().GetName(), version)
}

// Seal encrypts an internal value that is not a user's secret. The argument named "as" is a label
// that describes the value and is authenticated as additional data.
func (k *Keys) Seal(ctx context.Context, keyID, as string, value []byte) (*argonv1.SecretValue, error) {
	aead, err := k.cipher(ctx, keyID)
	if err != nil {
		return nil, err
	}
	return &argonv1.SecretValue{KeyId: keyID, Ciphertext: aead.Seal(nil, nil, value, []byte(as))}, nil
}

// Unseal decrypts a value produced by Seal, using only local keys.
func (k *Keys) Unseal(v *argonv1.SecretValue, as string) ([]byte, error) {
	key, err := k.Local(v.GetKeyId())
	if err != nil {
		return nil, err
	}
	aead, err := newCipher(key)
	if err != nil {
		return nil, err
	}
	value, err := aead.Open(nil, nil, v.GetCiphertext(), []byte(as))
	if err != nil {
		return nil, fmt.Errorf("decrypt %s: ciphertext is corrupt", as)
	}
	return value, nil
}

// Reseal re-encrypts the values of secret s with the key keyID. It affects only the values that are
// encrypted with the key whose ID is "former".
func (k *Keys) Reseal(ctx context.Context, former, keyID string, s *catalogv1.Secret) error {
	aead, err := k.cipher(ctx, keyID)
	if err != nil {
		return err
	}
	for _, v := range s.GetValues() {
		if v.GetKeyId() != former {
			continue
		}
		value, err := k.Open(ctx, s, v.GetVersion())
		if err != nil {
			return err
		}
		v.KeyId, v.Ciphertext = keyID, aead.Seal(nil, nil, value, additionalData(s, v.GetVersion()))
	}
	return nil
}

// Latest returns the current version of a secret, or 0 if it has none.
func Latest(s *catalogv1.Secret) uint32 {
	if n := len(s.GetValues()); n > 0 {
		return s.GetValues()[n-1].GetVersion()
	}
	return 0
}

// additionalData binds a ciphertext to its secret and version, so that it cannot be substituted for
// another.
func additionalData(s *catalogv1.Secret, version uint32) []byte {
	return fmt.Appendf(nil, "%s/%d", s.GetMeta().GetId(), version)
}

func (k *Keys) cipher(ctx context.Context, id string) (cipher.AEAD, error) {
	key, err := k.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	return newCipher(key)
}

func newCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
