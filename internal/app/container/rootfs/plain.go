package rootfs

import (
	"archive/tar"
	"encoding/json"
	"io"
	"path"
	"slices"

	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// This file copies the uncompressed layers of a legacy `docker save` archive, so that they are stored like
// the layers of a current archive. Package tarball would compress each layer repeatedly to compute digests.

// plainLayer is an uncompressed layer in an archive.
type plainLayer struct {
	archive tarFiles
	// entry is the layer's name in the archive, and diffID is the hexadecimal digest of its content.
	entry, diffID string
}

func (l plainLayer) size() int64 { return l.archive.parts[l.entry][1] }

// plainLayers returns the layers of a Docker archive. It returns nil if a layer is compressed or missing, or if
// the metadata is damaged. Package tarball handles those cases.
func plainLayers(archive tarFiles, img *Image) (layers []plainLayer) {
	var saved tarball.Manifest
	data, err := readArchived(archive.file, "manifest.json")
	if err != nil || json.Unmarshal(data, &saved) != nil || len(saved) != 1 {
		return nil
	}
	config, err := img.ConfigFile()
	if err != nil || len(config.RootFS.DiffIDs) != len(saved[0].Layers) {
		return nil
	}
	for i, entry := range saved[0].Layers {
		l := plainLayer{archive, path.Clean(entry), config.RootFS.DiffIDs[i].Hex}
		if first := slices.Index(config.RootFS.DiffIDs, config.RootFS.DiffIDs[i]); first < i {
			l = layers[first] // Docker saves a repeated layer as a symlink.
		}
		if path.Ext(l.entry) != ".tar" || l.size() == 0 {
			return nil
		}
		layers = append(layers, l)
	}
	return layers
}

// writePlain writes a Docker archive that has only the image's configuration and layers.
func (i *Image) writePlain(w io.Writer) error {
	out, saved := layoutWriter{Writer: tar.NewWriter(w)}, tarball.Descriptor{Config: "config.json"}
	for _, l := range i.plain {
		name := l.diffID + ".tar"
		if !slices.Contains(saved.Layers, name) {
			if err := l.copyTo(out, name); err != nil {
				return err
			}
		}
		saved.Layers = append(saved.Layers, name)
	}
	config, err := i.RawConfigFile()
	if err != nil {
		return err
	}
	if err := out.addBytes(saved.Config, config); err != nil {
		return err
	}
	manifest, err := json.Marshal(tarball.Manifest{saved})
	if err != nil {
		return err
	}
	if err := out.addBytes("manifest.json", manifest); err != nil {
		return err
	}
	return out.Close()
}

func (l plainLayer) copyTo(out layoutWriter, name string) error {
	content, err := l.archive.open(l.entry)
	if err != nil {
		return err
	}
	defer content.Close()
	return out.add(name, l.size(), content)
}
