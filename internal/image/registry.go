package image

import (
	"context"
	"errors"
	"path/filepath"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/argon-cluster/argon/internal/image/fetch"
)

// Login holds the settings for one container registry. The zero value is anonymous access.
type Login struct {
	Username, Password string
	// CAPEM holds CA certificates that are trusted in addition to the system roots.
	CAPEM string
	// PlainHTTP allows access without TLS.
	PlainHTTP bool
}

// Registries queries container registries.
type Registries interface {
	// Digest returns the digest of the manifest or index that a reference currently resolves to.
	Digest(ctx context.Context, reference string, login Login) (string, error)
	// CheckLogin returns an error unless the registry accepts the login.
	CheckLogin(ctx context.Context, host string, login Login) error
}

// Registries returns the client through which the store reaches container registries.
func (s *Store) Registries() Registries { return s.apps }

// ErrUnauthorized means that a registry has refused the credentials, or requires some.
var ErrUnauthorized = errors.New("access denied")

// Reference identifies an image in a registry. Exactly one of Tag and Digest is set.
type Reference struct {
	// Host is the registry, as returned by ParseRegistry.
	Host string
	// Tag is fully qualified, as HOST/REPOSITORY:TAG.
	Tag    string
	Digest string
}

// ParseReference parses a reference such as nginx:1.27, with Docker's defaults.
func ParseReference(text string) (Reference, error) {
	ref, err := name.ParseReference(text)
	if err != nil {
		shown := strings.TrimPrefix(fetch.Redact(RegistryScheme+text), RegistryScheme)
		return Reference{}, notImagef("invalid image reference %.200q (want [HOST/]NAME[:TAG][@DIGEST] in lower case, "+
			"without credentials)", shown)
	}
	host := strings.ToLower(ref.Context().RegistryStr())
	if digest, ok := ref.(name.Digest); ok {
		return Reference{Host: host, Digest: digest.DigestStr()}, nil
	}
	return Reference{Host: host, Tag: ref.Name()}, nil
}

// ParseRegistry returns the canonical form of a registry's HOST[:PORT].
func ParseRegistry(host string) (string, error) {
	r, err := name.NewRegistry(strings.ToLower(host), name.StrictValidation)
	if err != nil || len(host) > 255 {
		return "", errors.New("invalid registry (want HOST or HOST:PORT, without a scheme, credentials or a path)")
	}
	return r.RegistryStr(), nil
}

// IsLocalFile reports whether the source of a container image is a path or the name of a tar
// archive. Other bare names, such as "nginx", refer to an image even if a file has that name.
func IsLocalFile(source string) bool {
	if strings.HasPrefix(source, ".") || filepath.IsAbs(source) {
		return true
	}
	ext := filepath.Ext(source)
	return !strings.Contains(source, ":") && (ext == ".tar" || ext == ".tgz" || filepath.Ext(strings.TrimSuffix(source, ext)) == ".tar")
}
