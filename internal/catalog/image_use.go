package catalog

import (
	"cmp"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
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

// ImagesToRun returns the IDs of the images that a server needs in order to run a workload: the
// current and next image of a container, or the kernel and the initrd of a machine.
func (st *State) ImagesToRun(m *catalogv1.Machine) (ids []string) {
	if id := m.GetSpec().GetContainer().GetImageId(); id != "" {
		ids = append(ids, id)
	}
	if id := nextImage(m); id != "" {
		ids = append(ids, id)
	}
	for _, name := range record.BootImages(m) {
		if i := NamedIn(&st.Images, m.GetMeta().GetProject(), name); i != nil {
			ids = append(ids, i.GetMeta().GetId())
		}
	}
	return ids
}

// nextImage returns the ID of the image to which a running instance is about to be updated, or "".
func nextImage(m *catalogv1.Machine) string {
	if !record.HasGuest(m) {
		return ""
	}
	return m.GetInstanceOf().GetNextImageId()
}

// ImagesNeededOn returns the IDs of the images of the workloads that run on a server, that last ran there, or that would fail
// over to it. The value is true for an image that is needed now, and not only in advance.
func (st *State) ImagesNeededOn(serverID string) map[string]bool {
	ids := map[string]bool{}
	for _, link := range []string{toFailoverTarget(serverID), toLast(serverID), toServer(serverID)} {
		for m := range st.Machines.Linked(link) {
			for _, id := range st.ImagesToRun(m) {
				ids[id] = link == toServer(serverID)
			}
		}
	}
	return ids
}

// TargetAfter returns a workload's failover target after its server has made a report. With its first error, a target can withdraw
// images. Otherwise it can only gain images, and keeps its error until it does. That bounds the writes with which a hostile server
// could make other changes of the record conflict.
func (st *State) TargetAfter(m *catalogv1.Machine, report *catalogv1.FailoverTarget) *catalogv1.FailoverTarget {
	was := m.GetFailoverTarget()
	next := &catalogv1.FailoverTarget{ServerId: was.GetServerId(), Since: was.GetSince(), FailedServerIds: was.GetFailedServerIds()}
	if report.GetError() != "" && !slices.Contains(next.GetFailedServerIds(), next.GetServerId()) {
		was, next.FailedServerIds = nil, append(slices.Clone(next.GetFailedServerIds()), next.GetServerId())
	}
	next.Error = cmp.Or(was.GetError(), report.GetError())
	for _, id := range st.ImagesToRun(m) {
		if slices.Contains(was.GetReadyImageIds(), id) {
			next.ReadyImageIds = append(next.ReadyImageIds, id)
		} else if slices.Contains(report.GetReadyImageIds(), id) {
			next.ReadyImageIds, next.Error = append(next.ReadyImageIds, id), report.GetError()
		}
	}
	if len(next.GetReadyImageIds()) == len(st.ImagesToRun(m)) {
		next.Error = ""
	}
	return next
}

// AwaitsTarget reports whether a workload has a failover target that lacks one of its images.
func (st *State) AwaitsTarget(m *catalogv1.Machine) bool {
	return m.GetFailoverTarget() != nil && !st.IsPrepared(m)
}

// IsPrepared reports whether a workload's failover target has all of the workload's images.
func (st *State) IsPrepared(m *catalogv1.Machine) bool {
	return !slices.ContainsFunc(st.ImagesToRun(m), func(id string) bool {
		return !slices.Contains(m.GetFailoverTarget().GetReadyImageIds(), id)
	})
}
