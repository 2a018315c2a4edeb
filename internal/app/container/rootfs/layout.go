package rootfs

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// This file reads OCI image layouts from a directory or a tar file
// (https://github.com/opencontainers/image-spec/blob/main/image-layout.md).

// indexName is the file that lists a layout's images.
const indexName = "index.json"

// files provides access to the files of a layout.
type files interface {
	open(name string) (io.ReadCloser, error)
}

// dirFiles is a layout in a directory.
type dirFiles string

func (d dirFiles) open(name string) (io.ReadCloser, error) {
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.Open(name)
}

func (t tarFiles) open(name string) (io.ReadCloser, error) {
	part, ok := t.parts[name]
	if !ok {
		return nil, fmt.Errorf("%s: %w", name, os.ErrNotExist)
	}
	f, err := os.Open(t.file)
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.NewSectionReader(f, part[0], part[1]), f}, nil
}

// layoutImage returns the layout's image for an architecture.
func layoutImage(from files, architecture string) (v1.Image, error) {
	l := &layout{files: from}
	raw, err := l.read(indexName)
	if err == nil {
		l.manifest, err = l.choose(raw, architecture, 0)
	}
	if err != nil {
		return nil, err
	}
	img, err := partial.CompressedToImage(l)
	if err != nil {
		return nil, fmt.Errorf("damaged image: %w", err)
	}
	return img, checkManifest(img)
}

// layout is one image in an OCI layout. go-containerregistry builds a full v1.Image from its
// methods.
type layout struct {
	files
	manifest v1.Descriptor
	// indexes counts the OCI image indexes that the method layout.choose has read.
	indexes int
}

func (l *layout) read(name string) ([]byte, error) {
	f, err := l.open(name)
	if err != nil {
		return nil, fmt.Errorf("damaged image: %w", err)
	}
	defer f.Close()
	data, err := readMetadata(f)
	if err != nil {
		return nil, readError(err)
	}
	return data, nil
}

func blobName(h v1.Hash) string { return path.Join("blobs", h.Algorithm, h.Hex) }

// blob reads a metadata blob and verifies its digest.
func (l *layout) blob(h v1.Hash) ([]byte, error) {
	data, err := l.read(blobName(h))
	if err != nil {
		return nil, err
	}
	if got, _, err := v1.SHA256(bytes.NewReader(data)); err != nil || got != h {
		return nil, fmt.Errorf("damaged image: checksum mismatch for %s", h)
	}
	return data, nil
}

// maxDepth limits the nesting of indexes.
const maxDepth = 3

// choose returns the image for the given architecture from an OCI index, including its nested
// indexes. There must be exactly one such image.
func (l *layout) choose(raw []byte, architecture string, depth int) (v1.Descriptor, error) {
	if l.indexes++; l.indexes > maxIndexes {
		return v1.Descriptor{}, ErrMetadataTooLarge
	}
	index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
	if err != nil {
		return v1.Descriptor{}, fmt.Errorf("damaged image: %w", err)
	}
	var found []v1.Descriptor
	var others []string
	for _, d := range index.Manifests {
		switch p := d.Platform; {
		case p != nil && (p.OS != "" && p.OS != "linux" || p.Architecture != "" && p.Architecture != architecture):
			if p.Architecture != "unknown" { // "unknown" marks attestations
				others = append(others, p.Architecture)
			}
		case d.MediaType.IsImage():
			found = append(found, d)
		case d.MediaType.IsIndex() && depth < maxDepth:
			inner, err := l.blob(d.Digest)
			if err == nil {
				d, err = l.choose(inner, architecture, depth+1)
			}
			if err != nil {
				return d, err
			}
			found = append(found, d)
		}
	}
	slices.SortFunc(found, func(a, b v1.Descriptor) int { return strings.Compare(a.Digest.String(), b.Digest.String()) })
	found = slices.CompactFunc(found, func(a, b v1.Descriptor) bool { return a.Digest == b.Digest })
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		return v1.Descriptor{}, fmt.Errorf("OCI layout contains %d images; save only one", len(found))
	case len(others) > 0:
		return v1.Descriptor{}, &architectureError{"image", strings.Join(others, ", "), architecture}
	}
	return v1.Descriptor{}, errors.New("OCI layout contains no image")
}

// RawManifest implements partial.CompressedImageCore.
func (l *layout) RawManifest() ([]byte, error) { return l.blob(l.manifest.Digest) }

// MediaType implements partial.CompressedImageCore.
func (l *layout) MediaType() (types.MediaType, error) { return l.manifest.MediaType, nil }

func (l *layout) parseManifest() (m v1.Manifest, _ error) {
	raw, err := l.RawManifest()
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(raw, &m); err != nil {
		return m, fmt.Errorf("damaged image: %w", err)
	}
	return m, nil
}

// RawConfigFile implements partial.CompressedImageCore.
func (l *layout) RawConfigFile() ([]byte, error) {
	m, err := l.parseManifest()
	if err != nil {
		return nil, err
	}
	return l.blob(m.Config.Digest)
}

// LayerByDigest implements partial.CompressedImageCore.
func (l *layout) LayerByDigest(h v1.Hash) (partial.CompressedLayer, error) {
	m, err := l.parseManifest()
	if err != nil {
		return nil, err
	}
	for _, d := range append(m.Layers, m.Config) {
		if d.Digest == h {
			return blob{l, d}, nil
		}
	}
	return nil, fmt.Errorf("damaged image: missing layer %s", h)
}

// blob is a blob in a layout. It is verified during unpacking.
type blob struct {
	layout *layout
	d      v1.Descriptor
}

func (b blob) Digest() (v1.Hash, error)            { return b.d.Digest, nil }
func (b blob) Compressed() (io.ReadCloser, error)  { return b.layout.open(blobName(b.d.Digest)) }
func (b blob) Size() (int64, error)                { return b.d.Size, nil }
func (b blob) MediaType() (types.MediaType, error) { return b.d.MediaType, nil }

// savedTags returns the tags in a `docker save` archive or an OCI layout. It ignores damaged
// metadata, which loading the image reports.
func savedTags(from files) (tags []string) {
	decode := func(name string, v any) {
		if data, err := (&layout{files: from}).read(name); err == nil {
			_ = json.Unmarshal(data, v)
		}
	}
	var saved tarball.Manifest
	decode("manifest.json", &saved)
	for _, img := range saved {
		tags = append(tags, img.RepoTags...)
	}
	var index v1.IndexManifest
	decode(indexName, &index)
	for _, d := range index.Manifests {
		// The standard annotation may be only the part after the colon.
		tag := cmp.Or(d.Annotations["io.containerd.image.name"], d.Annotations["org.opencontainers.image.ref.name"])
		if strings.ContainsAny(tag, ":/") {
			tags = append(tags, tag)
		}
	}
	return tags
}
