package appplan

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// ImageVolumeLabel marks a volume that was created for an image's VOLUME. Its value is the app's name.
const ImageVolumeLabel = "app.image-volume"

// ImageVolume returns the mount that keeps the files in a VOLUME of an app's image.
func ImageVolume(app *catalogv1.App, dir string) *argonv1.AppVolume {
	name, dir := app.GetMeta().GetName(), path.Join("/", dir)
	readable := record.NameFrom(name + "-" + path.Base(dir))
	if len(readable) > maxReadable { // Two apps must never get the same name.
		readable = fmt.Sprintf("%.*s-%.4x", maxReadable-9, readable, sha256.Sum256([]byte(name)))
	}
	return &argonv1.AppVolume{Name: readable + imageVolumeSuffix(dir), Path: dir}
}

// maxReadable leaves space for the suffix.
const maxReadable = 40

func imageVolumeSuffix(dir string) string {
	return fmt.Sprintf("-%.4x-%s", sha256.Sum256([]byte(dir)), InstancePlaceholder)
}

// IsImageVolume reports whether a mount is a result of ImageVolume, even if its app was restored under another name.
func IsImageVolume(mount *argonv1.AppVolume) bool {
	return strings.HasSuffix(mount.GetName(), imageVolumeSuffix(mount.GetPath()))
}

// MountsImageVolume is like IsImageVolume for the mount of an instance's disk at a directory.
func MountsImageVolume(st *catalog.State, m *catalogv1.Machine, disk int, dir string) bool {
	ids, suffix := m.GetSpec().GetVolumeIds(), expandInstance(imageVolumeSuffix(dir), m.GetInstanceOf().GetNumber())
	return disk < len(ids) && strings.HasSuffix(st.Volumes.Get(ids[disk]).GetMeta().GetName(), suffix)
}

// ImageVolumeLabels returns the labels of such a mount's volumes. They include those of the app, so that a deletion by
// label finds the volumes.
func ImageVolumeLabels(app *catalogv1.App) map[string]string {
	labels := map[string]string{ImageVolumeLabel: app.GetMeta().GetName()}
	maps.Copy(labels, app.GetMeta().GetLabels())
	for _, key := range app.GetMeta().GetInheritedLabels() {
		delete(labels, key)
	}
	return labels
}
