package catalog

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
)

func toRevisionImage(id string) string { return "revision-image/" + id }

// RevisionImages returns the IDs of the images in an app's current and earlier revisions.
func RevisionImages(app *catalogv1.App) []string {
	ids := []string{app.GetSpec().GetTemplate().GetContainer().GetImageId()}
	for _, r := range app.GetHistory() {
		ids = append(ids, r.GetSpec().GetTemplate().GetContainer().GetImageId())
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// ImageReferenced reports whether any revision of an app, an instance or a volume needs an image.
func (st *State) ImageReferenced(id string) bool {
	for range st.Apps.Linked(toRevisionImage(id)) {
		return true
	}
	for range st.Machines.Linked(toImage(id)) {
		return true
	}
	for range st.ClonesOfImage(id) {
		return true
	}
	return false
}

// IsGarbage reports whether an image was imported automatically, and is now neither used nor protected.
func (s *State) IsGarbage(i *catalogv1.Image) bool {
	return i.GetAutomatic() && !i.GetMeta().GetDeletionProtection() && !s.ImageReferenced(i.GetMeta().GetId())
}
