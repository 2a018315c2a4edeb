package rootfs

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// Pull looks up an image in a registry by a reference such as nginx:1.27. Layers are fetched lazily
// and can be read until ctx is done. All requests, including those for tokens, use transport. The
// architecture is a GOARCH name.
func Pull(ctx context.Context, reference, architecture string, transport http.RoundTripper) (*Image, error) {
	ref, err := name.ParseReference(reference)
	if err != nil {
		return nil, fmt.Errorf("invalid image reference %q: %w", reference, err)
	}
	limited := &metadataTransport{next: transport}
	img, err := remote.Image(ref, remote.WithContext(ctx), remote.WithTransport(limited), remote.WithPlatform(v1.Platform{OS: "linux", Architecture: architecture}))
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
	return &Image{Image: img}, nil
}
