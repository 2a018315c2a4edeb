package repo

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Key is a repository's recovery key, from which all other keys are derived with HKDF (RFC 5869).
type Key [32]byte

const (
	keyPrefix       = "ARGON1"
	keyChecksumSize = 3
	saltSize        = 24
	// sealOverhead is the size of the salt and the GCM tag.
	sealOverhead = saltSize + 16
)

// NewKey returns a random key.
func NewKey() (k Key) {
	rand.Read(k[:])
	return k
}

// Encode returns the key as text with a checksum, in groups that are easy to transcribe.
func (k Key) Encode() string {
	sum := sha256.Sum256(k[:])
	groups := []string{keyPrefix}
	for group := range slices.Chunk(base32.StdEncoding.AppendEncode(nil, append(k[:], sum[:keyChecksumSize]...)), 8) {
		groups = append(groups, string(group))
	}
	return strings.Join(groups, "-")
}

// ParseKey is the inverse of Key.Encode. It ignores case, hyphens and white space.
func ParseKey(text string) (k Key, err error) {
	text = strings.Join(strings.Fields(strings.ReplaceAll(strings.ToUpper(text), "-", "")), "")
	text, hasPrefix := strings.CutPrefix(text, keyPrefix)
	raw, err := base32.StdEncoding.DecodeString(text)
	if !hasPrefix || err != nil || len(raw) != len(k)+keyChecksumSize {
		return k, fmt.Errorf("invalid recovery key (want %s followed by 7 groups of 8 characters)", keyPrefix)
	}
	if sum := sha256.Sum256(raw[:len(k)]); !bytes.Equal(sum[:keyChecksumSize], raw[len(k):]) {
		return k, errors.New("invalid recovery key: the checksum does not match, so a character is mistyped")
	}
	return Key(raw), nil
}

// Fingerprint identifies the key without revealing it.
func (k Key) Fingerprint() string { return hex.EncodeToString(k.derive("fingerprint", "")[:8]) }

func (k Key) derive(purpose, parameter string) []byte {
	return must(hkdf.Expand(sha256.New, k[:], "argon-backup-v1 "+purpose+"\x00"+parameter, 32))
}

// chunkID returns the keyed hash of a chunk. Without the key, an ID does not reveal whether the chunk
// has some known content.
func (k Key) chunkID(scope string, data []byte) chunkID {
	mac := hmac.New(sha256.New, k.derive("id", scope))
	mac.Write(data)
	return chunkID(mac.Sum(nil))
}

// cipher returns AES-256-GCM with the key of one object. No key is used twice, so the nonce is
// constant, and the number of objects is not bounded by the risk of a nonce collision.
func (k Key) cipher(salt []byte) (aead cipher.AEAD, nonce []byte) {
	aead = must(cipher.NewGCM(must(aes.NewCipher(k.derive("object", string(salt))))))
	return aead, make([]byte, aead.NonceSize())
}

// seal encrypts an object in place. The plaintext starts at buf[saltSize:]. The name is authenticated,
// so that a hostile target cannot substitute one object for another.
func (k Key) seal(name string, buf []byte) []byte {
	rand.Read(buf[:saltSize])
	aead, nonce := k.cipher(buf[:saltSize])
	return aead.Seal(buf[:saltSize], nonce, buf[saltSize:], []byte(name))
}

// open authenticates an object and decrypts it in place.
func (k Key) open(name string, object []byte) ([]byte, error) {
	if len(object) < sealOverhead {
		return nil, damagedf("%s is truncated", name)
	}
	aead, nonce := k.cipher(object[:saltSize])
	plaintext, err := aead.Open(object[saltSize:saltSize], nonce, object[saltSize:], []byte(name))
	if err != nil {
		return nil, damagedf("%s fails authentication", name)
	}
	return plaintext, nil
}

// must unwraps the result of a call that can fail only because of a constant argument.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
