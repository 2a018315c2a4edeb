package images

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
)

// maxTags limits the tags of one image. The oldest are dropped.
const maxTags = 32

func isUsableApp(i *catalogv1.Image) bool {
	return i.GetSourceFormat() == string(image.App) && !i.GetRemoving()
}

// WithDigest returns the project's container image with the given source digest, or nil.
func WithDigest(st *catalog.State, digest string) *catalogv1.Image {
	for i := range st.Images.InProject() {
		if digest != "" && i.GetSourceDigest() == digest && isUsableApp(i) {
			return i
		}
	}
	return nil
}

// cached returns the newest image that a reference resolves to without asking its registry, or nil.
func cached(st *catalog.State, ref image.Reference) (found *catalogv1.Image) {
	for i := range st.Images.InProject() {
		if isUsableApp(i) && satisfies(i, ref) && i.GetMeta().GetId() > found.GetMeta().GetId() {
			found = i
		}
	}
	return found
}

func satisfies(i *catalogv1.Image, ref image.Reference) bool {
	if i.GetSourceDigest() != "" {
		return i.GetSourceDigest() == ref.Digest || slices.Contains(i.GetTags(), ref.Tag)
	}
	// Older releases recorded only the source.
	source, err := image.ParseReference(strings.TrimPrefix(i.GetSource(), image.RegistryScheme))
	return wasPulled(i) && err == nil && source == ref
}

func wasPulled(i *catalogv1.Image) bool {
	return strings.HasPrefix(i.GetSource(), image.RegistryScheme)
}

// moveTags adds tags to an image, which the caller writes, and removes them from all other images.
func moveTags(st *catalog.State, txn *catalog.Txn, to *catalogv1.Image, tags ...string) {
	moves := func(tag string) bool { return slices.Contains(tags, tag) }
	for i := range st.Images.InProject() {
		if i.GetMeta().GetId() != to.GetMeta().GetId() && slices.ContainsFunc(i.GetTags(), moves) {
			i = proto.CloneOf(i)
			i.Tags = slices.DeleteFunc(i.Tags, moves)
			txn.Put(i)
		}
	}
	to.Tags = append(slices.DeleteFunc(to.Tags, moves), tags...)
	to.Tags = to.Tags[max(0, len(to.Tags)-maxTags):]
}
