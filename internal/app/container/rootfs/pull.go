package rootfs

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/argon-cluster/argon/internal/image"
)

// Registry is a client for one container registry.
type Registry struct {
	// Transport makes all requests, including those for tokens. It must trust Login.CAPEM.
	Transport http.RoundTripper
	Login     image.Login
}

// Pull looks up an image by a reference such as nginx:1.27. Layers are fetched lazily and can be
// read until ctx is done. The architecture is a GOARCH name.
func (r Registry) Pull(ctx context.Context, reference, architecture string) (*Image, error) {
	ref, err := name.ParseReference(reference, r.nameOptions()...)
	if err != nil {
		return nil, fmt.Errorf("invalid image reference %q: %w", reference, err)
	}
	limited := r.limited()
	found, err := remote.Get(ref,
		append(r.options(ctx, limited), remote.WithPlatform(v1.Platform{OS: "linux", Architecture: architecture}))...)
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", reference, registryError(err))
	}
	img, err := found.Image()
	if err != nil && strings.Contains(err.Error(), "no child with platform") { // The library has no type for this error.
		err = &architectureError{"image", "other architectures", architecture}
	}
	if err == nil {
		err = checkManifest(img) // img caches the manifest and the configuration
	}
	if err == nil {
		err = checkArchitecture(img, architecture)
	}
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", reference, err)
	}
	limited.layers.Store(true)
	return &Image{Image: img, Tags: []string{reference}, SourceDigest: found.Digest.String()}, nil
}

// Digest returns the Image.SourceDigest that Pull would report. It prefers a HEAD request, which
// registries do not count toward their pull limits.
func (r Registry) Digest(ctx context.Context, reference string) (string, error) {
	ref, err := name.ParseReference(reference, r.nameOptions()...)
	if err != nil {
		return "", fmt.Errorf("invalid image reference %q: %w", reference, err)
	}
	options := r.options(ctx, r.limited())
	head, err := remote.Head(ref, options...)
	if err == nil {
		return head.Digest.String(), nil
	}
	if errors.As(err, new(net.Error)) {
		return "", err
	}
	found, err := remote.Get(ref, options...)
	if err != nil {
		return "", registryError(err)
	}
	return found.Digest.String(), nil
}

// CheckLogin returns an error unless the registry at host is reachable and accepts the credentials.
func (r Registry) CheckLogin(ctx context.Context, host string) error {
	at, err := name.NewRegistry(host, r.nameOptions()...)
	if err != nil {
		return err
	}
	authenticated, err := transport.NewWithContext(ctx, at, r.authenticator(), r.limited(), nil)
	if err != nil || r.Login.Username == "" {
		return registryError(err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+at.RegistryStr()+"/v2/", nil)
	if err != nil {
		return err
	}
	res, err := authenticated.RoundTrip(req)
	if err != nil {
		return registryError(err)
	}
	defer res.Body.Close()
	return registryError(transport.CheckError(res, http.StatusOK))
}

func (r Registry) nameOptions() []name.Option {
	if r.Login.PlainHTTP {
		return []name.Option{name.Insecure}
	}
	return nil
}

func (r Registry) authenticator() authn.Authenticator {
	if r.Login.Username == "" {
		return authn.Anonymous
	}
	return &authn.Basic{Username: r.Login.Username, Password: r.Login.Password}
}

func (r Registry) options(ctx context.Context, t http.RoundTripper) []remote.Option {
	return []remote.Option{remote.WithContext(ctx), remote.WithTransport(t), remote.WithAuth(r.authenticator())}
}

// limited returns a new transport that applies the metadata limits.
func (r Registry) limited() *metadataTransport {
	if r.Login == (image.Login{}) || r.Login.PlainHTTP {
		return &metadataTransport{next: r.Transport}
	}
	return &metadataTransport{next: tlsOnly{r.Transport}}
}

// tlsOnly refuses plain HTTP. go-containerregistry falls back to it for private addresses, so an
// attacker who blocks the TLS handshake could otherwise read the password.
type tlsOnly struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t tlsOnly) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Scheme == "https" {
		return t.next.RoundTrip(req)
	}
	if req.Body != nil {
		_ = req.Body.Close()
	}
	return nil, errors.New("the registry must use HTTPS, with a CA that the servers or its login trust")
}

// registryError makes a refusal of the credentials match image.ErrUnauthorized.
func registryError(err error) error {
	e, ok := errors.AsType[*transport.Error](err)
	if ok && (e.StatusCode == http.StatusUnauthorized || e.StatusCode == http.StatusForbidden) {
		return fmt.Errorf("%w (HTTP status %d)", image.ErrUnauthorized, e.StatusCode)
	}
	return err
}
