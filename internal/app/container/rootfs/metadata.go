package rootfs

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path"
	"slices"
	"sync/atomic"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// Limits on image metadata. The daemon parses an image's indexes, manifest and configuration in its
// own memory, and a parsed JSON document can take a hundred times its encoded size.
const (
	// maxMetadataBytes limits one JSON document. Registries apply the same limit to manifests.
	maxMetadataBytes = 4 << 20
	// maxMetadataValues limits the number of commas in a JSON document, which bounds the number of
	// its array elements and fields.
	maxMetadataValues = 50_000
	// maxLayers limits the layers of an image, because the metadata is parsed again for each layer.
	// It is twice Docker's limit.
	maxLayers = 256
	// maxDescriptorBytes limits a layer's descriptor, which is copied each time that an image repeats the layer.
	maxDescriptorBytes = maxMetadataBytes / maxLayers
	// maxIndexes limits the indexes that are read to find an image in an OCI layout.
	maxIndexes = 32
	// maxMetadataResponses limits the HTTP responses that are read to find an image in a registry,
	// including token responses and redirects.
	maxMetadataResponses = 2 * maxIndexes
)

// ErrMetadataTooLarge means that an index, a manifest or a configuration exceeds a fixed limit.
var ErrMetadataTooLarge = fmt.Errorf("image metadata is too large (limits: %d MiB and %d values per JSON document, "+
	"%d layers, %d KiB per layer descriptor, %d indexes)",
	maxMetadataBytes>>20, maxMetadataValues, maxLayers, maxDescriptorBytes>>10, maxIndexes)

// readMetadata reads a JSON document that is within the limits.
func readMetadata(r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxMetadataBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxMetadataBytes || bytes.Count(data, []byte(",")) > maxMetadataValues {
		return nil, ErrMetadataTooLarge
	}
	return data, nil
}

// checkManifest applies the limits to the layers and the configuration of an OCI image.
func checkManifest(img v1.Image) error {
	m, err := img.Manifest()
	if err != nil {
		return err
	}
	if len(m.Layers) > maxLayers || slices.ContainsFunc(m.Layers, isOversized) {
		return ErrMetadataTooLarge
	}
	config, err := img.RawConfigFile()
	if err == nil {
		_, err = readMetadata(bytes.NewReader(config)) // a configuration embedded in the manifest has not been checked yet
	}
	return err
}

func isOversized(d v1.Descriptor) bool {
	data, err := json.Marshal(d)
	return err != nil || len(data) > maxDescriptorBytes
}

// checkDockerArchive applies the metadata limits to a Docker archive. It checks only the files that
// go-containerregistry's tarball package reads into memory.
func checkDockerArchive(file string) error {
	data, err := readArchived(file, "manifest.json")
	if err != nil {
		return err
	}
	var images tarball.Manifest
	if err := json.Unmarshal(data, &images); err != nil {
		return fmt.Errorf("parse manifest.json: %w", err)
	}
	if len(images) != 1 {
		return fmt.Errorf("the archive contains %d images; save only one", len(images))
	}
	sources := slices.Collect(maps.Values(images[0].LayerSources))
	if len(images[0].Layers) > maxLayers || slices.ContainsFunc(sources, isOversized) {
		return ErrMetadataTooLarge
	}
	_, err = readArchived(file, images[0].Config)
	return err
}

// readArchived reads the first archive entry with the given name. If there are duplicates, the
// tarball package also uses the first.
func readArchived(file, name string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for r := tar.NewReader(f); ; {
		h, err := r.Next()
		switch {
		case err != nil:
			return nil, fmt.Errorf("find %.200s in the image archive: %w", name, err)
		case path.Clean(h.Name) != path.Clean(name):
		case h.Typeflag != tar.TypeReg:
			return nil, fmt.Errorf("%.200s is not a regular file", name)
		default:
			return readMetadata(r)
		}
	}
}

// metadataTransport applies the image metadata limits to every HTTP response. Setting its "layers"
// field turns the limits off for later responses.
type metadataTransport struct {
	next      http.RoundTripper
	layers    atomic.Bool
	responses atomic.Int32
}

// RoundTrip implements http.RoundTripper.
func (t *metadataTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	res, err := t.next.RoundTrip(req)
	if err != nil || t.layers.Load() {
		return res, err
	}
	defer res.Body.Close()
	if t.responses.Add(1) > maxMetadataResponses {
		return nil, ErrMetadataTooLarge
	}
	data, err := readMetadata(res.Body)
	if err != nil {
		return nil, err
	}
	res.Body = io.NopCloser(bytes.NewReader(data))
	return res, nil
}
