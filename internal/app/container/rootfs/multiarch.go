package rootfs

import (
	"archive/tar"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/partial"
)

// architectureError means that a source has no image for the wanted architecture.
type architectureError struct{ source, has, wanted string }

func (e *architectureError) Error() string {
	return fmt.Sprintf("%s is for %s, not %s", e.source, e.has, e.wanted)
}

func checkArchitecture(img v1.Image, wanted string) error {
	config, err := img.ConfigFile()
	if err == nil && config.OS != "" && config.OS != "linux" {
		return fmt.Errorf("image is for %.20q, not Linux", config.OS)
	}
	if err == nil && config.Architecture != "" && config.Architecture != wanted {
		return &architectureError{"image", config.Architecture, wanted}
	}
	return err
}

// WriteAll writes an archive from which Load can read the image for each of the wanted architectures
// that the source has. It returns those architectures, and fails if there are none. The open
// function calls Load or Pull.
//
// A source that does not declare an architecture, such as a tarball of files, counts only for the
// first one.
func WriteAll(w io.Writer, wanted []string, open func(architecture string) (*Image, error)) (found []string, err error) {
	var images []*Image
	var previous *v1.ConfigFile
	var missing error
	for _, architecture := range wanted {
		img, err := open(architecture)
		if errors.As(err, new(*architectureError)) {
			missing = cmp.Or(missing, err)
			continue
		}
		if err != nil {
			return nil, err
		}
		defer img.Close()
		config, err := img.ConfigFile()
		if err != nil {
			return nil, err
		}
		if previous == nil || !slices.Equal(config.RootFS.DiffIDs, previous.RootFS.DiffIDs) {
			images, found, previous = append(images, img), append(found, architecture), config
		}
	}
	switch len(images) {
	case 0:
		return nil, missing
	case 1:
		return found, images[0].Write(w)
	}
	if err := writeLayout(w, images, found); err != nil {
		return nil, fmt.Errorf("write image: %w", err)
	}
	return found, nil
}

// writeLayout writes an OCI layout as a tar archive.
func writeLayout(w io.Writer, images []*Image, architectures []string) error {
	out := layoutWriter{tar.NewWriter(w), map[v1.Hash]bool{}}
	index := v1.IndexManifest{SchemaVersion: 2}
	for i, img := range images {
		d, err := out.addImage(img)
		if err != nil {
			return err
		}
		d.Platform = &v1.Platform{OS: "linux", Architecture: architectures[i]}
		index.Manifests = append(index.Manifests, *d)
	}
	text, err := json.Marshal(index)
	return cmp.Or(err, out.addBytes(indexName, text), out.addBytes("oci-layout", []byte(`{"imageLayoutVersion":"1.0.0"}`)), out.Close())
}

type layoutWriter struct {
	*tar.Writer
	layers map[v1.Hash]bool
}

func (w layoutWriter) addImage(img v1.Image) (*v1.Descriptor, error) {
	d, descriptorErr := partial.Descriptor(img)
	manifest, manifestErr := img.Manifest()
	rawManifest, rawErr := img.RawManifest()
	config, configErr := img.RawConfigFile()
	if err := cmp.Or(descriptorErr, manifestErr, rawErr, configErr); err != nil {
		return nil, err
	}
	for _, layer := range manifest.Layers {
		if err := w.addLayer(img, layer); err != nil {
			return nil, err
		}
	}
	if err := w.addBytes(blobName(manifest.Config.Digest), config); err != nil {
		return d, err
	}
	return d, w.addBytes(blobName(d.Digest), rawManifest)
}

func (w layoutWriter) addLayer(img v1.Image, d v1.Descriptor) error {
	if w.layers[d.Digest] {
		return nil
	}
	w.layers[d.Digest] = true
	layer, err := img.LayerByDigest(d.Digest)
	if err != nil {
		return err
	}
	content, err := layer.Compressed()
	if err != nil {
		return err
	}
	defer content.Close()
	return w.add(blobName(d.Digest), d.Size, content)
}

func (w layoutWriter) addBytes(name string, content []byte) error {
	return w.add(name, int64(len(content)), bytes.NewReader(content))
}

func (w layoutWriter) add(name string, size int64, content io.Reader) error {
	if err := w.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o644}); err != nil {
		return err
	}
	_, err := io.Copy(w, content)
	return err
}
