// Package secret seals secrets for the catalog, and opens them.
//
// What lives here: the keys that a server has in its directory, and what is sealed with them.
// What must not: who may set a secret (rpc/), and who gets to see one (daemon/).
//
// Every server that may vote has the key that new secrets are sealed with; the catalog has its id only.
// So who reads a copy of the catalog reads no secret. What was sealed with an earlier key is opened with
// that, as long as a server has it.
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

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Dir is where a server with this data directory has its keys: each in a file that is called as
// the key is.
func Dir(data string) string { return filepath.Join(data, "secret-keys") }

// keySize is that of AES-256, in bytes.
const keySize = 32

// Keys are those of a server. Safe for concurrent use.
type Keys struct {
	// Dir is where they are.
	Dir string
	// Ask asks other servers for one that is not here.
	Ask func(ctx context.Context, id string) ([]byte, error)
}

// ErrNoKey: nobody who could be asked has the key.
var ErrNoKey = errors.New("no server that answers has the key that it is sealed with")

// idOf is what a key is called. It tells nothing of the key, and tells it from others.
func idOf(key []byte) string {
	sum := sha256.Sum256(append([]byte("argon secret key\n"), key...))
	return hex.EncodeToString(sum[:8])
}

// Make makes a new key.
func (k *Keys) Make() (id string, err error) {
	key := make([]byte, keySize)
	_, _ = rand.Read(key) // never fails
	return idOf(key), k.keep(key)
}

// Forget removes a key that nothing is sealed with, if it is here.
func (k *Keys) Forget(id string) error {
	if err := os.Remove(filepath.Join(k.Dir, filepath.Base(id))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove a key of secrets: %w", err)
	}
	return nil
}

// ForgetAll deletes every key from this server.
func (k *Keys) ForgetAll() error {
	if err := os.RemoveAll(k.Dir); err != nil {
		return fmt.Errorf("delete the secret encryption keys: %w", err)
	}
	return nil
}

func (k *Keys) keep(key []byte) error {
	err := os.MkdirAll(k.Dir, 0o700)
	if err == nil {
		err = renameio.WriteFile(filepath.Join(k.Dir, idOf(key)), []byte(hex.EncodeToString(key)+"\n"), 0o600)
	}
	if err == nil {
		err = syncDir(k.Dir) // others may forget an earlier one then
	}
	if err != nil {
		return fmt.Errorf("write the key of secrets: %w", err)
	}
	return nil
}

// syncDir makes the names in a directory survive a power cut.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Own is a key that is here. fs.ErrNotExist.
func (k *Keys) Own(id string) ([]byte, error) {
	if b, err := hex.DecodeString(id); err != nil || len(b) != 8 {
		return nil, fmt.Errorf("%q is no key of secrets: %w", id, fs.ErrNotExist)
	}
	path := filepath.Join(k.Dir, id)
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the key of secrets: %w", err)
	}
	key, err := hex.DecodeString(string(bytes.TrimSpace(text)))
	if err != nil || len(key) != keySize || idOf(key) != id {
		return nil, fmt.Errorf("%s is damaged: copy it from another server", path)
	}
	return key, nil
}

// Get is a key, which is kept here from then on. ErrNoKey.
func (k *Keys) Get(ctx context.Context, id string) ([]byte, error) {
	key, err := k.Own(id)
	if !errors.Is(err, fs.ErrNotExist) {
		return key, err
	}
	key, err = k.Ask(ctx, id)
	if err != nil {
		return nil, err
	}
	if len(key) != keySize || idOf(key) != id {
		return nil, fmt.Errorf("a server has answered with another key than %s: %w", id, ErrNoKey)
	}
	return key, k.keep(key)
}

// Add gives a secret another value, sealed with a key.
func (k *Keys) Add(ctx context.Context, keyID string, s *argonv1.Secret, value []byte, now time.Time) error {
	aead, err := k.cipher(ctx, keyID)
	if err != nil {
		return err
	}
	next := &argonv1.SecretValue{Version: Latest(s) + 1, Since: timestamppb.New(now), KeyId: keyID}
	next.Ciphertext = aead.Seal(nil, nil, value, place(s, next.GetVersion()))
	s.Values = append(s.Values, next)
	return nil
}

// Open is what a secret said in a version.
func (k *Keys) Open(ctx context.Context, s *argonv1.Secret, version uint32) ([]byte, error) {
	for _, v := range s.GetValues() {
		if v.GetVersion() != version {
			continue
		}
		aead, err := k.cipher(ctx, v.GetKeyId())
		if err != nil {
			return nil, fmt.Errorf("secret %s: %w", s.GetMeta().GetName(), err)
		}
		value, err := aead.Open(nil, nil, v.GetCiphertext(), place(s, version))
		if err != nil {
			return nil, fmt.Errorf("secret %s is damaged: set it again", s.GetMeta().GetName())
		}
		return value, nil
	}
	return nil, fmt.Errorf("secret %s has no version %d any more: restart what uses it", s.GetMeta().GetName(), version)
}

// Seal seals what is no secret of a user's; as is what it is.
func (k *Keys) Seal(ctx context.Context, keyID, as string, value []byte) (*argonv1.SecretValue, error) {
	aead, err := k.cipher(ctx, keyID)
	if err != nil {
		return nil, err
	}
	return &argonv1.SecretValue{KeyId: keyID, Ciphertext: aead.Seal(nil, nil, value, []byte(as))}, nil
}

// Unseal opens it, with a key that is here.
func (k *Keys) Unseal(v *argonv1.SecretValue, as string) ([]byte, error) {
	key, err := k.Own(v.GetKeyId())
	if err != nil {
		return nil, err
	}
	aead, err := newCipher(key)
	if err != nil {
		return nil, err
	}
	value, err := aead.Open(nil, nil, v.GetCiphertext(), []byte(as))
	if err != nil {
		return nil, fmt.Errorf("%s: it is damaged", as)
	}
	return value, nil
}

// Reseal seals anew what was sealed with a former key.
func (k *Keys) Reseal(ctx context.Context, former, keyID string, s *argonv1.Secret) error {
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
		v.KeyId, v.Ciphertext = keyID, aead.Seal(nil, nil, value, place(s, v.GetVersion()))
	}
	return nil
}

// Latest is the version that counts; 0: there is none.
func Latest(s *argonv1.Secret) uint32 {
	if n := len(s.GetValues()); n > 0 {
		return s.GetValues()[n-1].GetVersion()
	}
	return 0
}

// place is what a sealed value is bound to: it can't be put in another one's place.
func place(s *argonv1.Secret, version uint32) []byte {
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
