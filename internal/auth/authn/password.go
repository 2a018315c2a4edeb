package authn

import (
	"context"
	"fmt"
	"unicode/utf8"

	"github.com/alexedwards/argon2id"
)

const (
	minPassword, maxPassword = 10, 256
	// concurrentHashes bounds the CPU and memory that anonymous callers can take from workloads.
	concurrentHashes = 2
)

// CheckPassword returns an error unless a new password has an acceptable length. There are no
// composition rules (NIST SP 800-63B, section 5.1.1.2).
func CheckPassword(password string) error {
	if n := utf8.RuneCountInString(password); n < minPassword || n > maxPassword {
		return fmt.Errorf("invalid password length %d (want %d to %d characters)", n, minPassword, maxPassword)
	}
	return nil
}

// Hasher hashes passwords with argon2id (RFC 9106). It is safe for concurrent use.
type Hasher struct{ slots chan struct{} }

// NewHasher returns a Hasher.
func NewHasher() *Hasher { return &Hasher{make(chan struct{}, concurrentHashes)} }

// Hash returns the hash of a password in PHC string format, with the parameters that OWASP
// recommends.
func (h *Hasher) Hash(ctx context.Context, password string) (string, error) {
	if err := h.acquire(ctx); err != nil {
		return "", err
	}
	defer h.release()
	return argon2id.CreateHash(password, &argon2id.Params{Memory: 19 << 10, Iterations: 2, Parallelism: 1, SaltLength: 16, KeyLength: 32})
}

// Verify reports whether a password matches a hash. An empty hash matches nothing but takes equally
// long, so that the response time does not reveal which users exist.
func (h *Hasher) Verify(ctx context.Context, hash, password string) (bool, error) {
	if hash == "" {
		_, err := h.Hash(ctx, password)
		return false, err
	}
	if err := h.acquire(ctx); err != nil {
		return false, err
	}
	defer h.release()
	return argon2id.ComparePasswordAndHash(password, hash)
}

func (h *Hasher) acquire(ctx context.Context) error {
	select {
	case h.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *Hasher) release() { <-h.slots }
