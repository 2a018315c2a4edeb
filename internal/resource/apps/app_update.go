package apps

import (
	"cmp"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file validates app updates.

func checkUpdatePolicy(_ *catalog.State, app *catalogv1.App) error {
	s, is := app.GetSpec(), resourceOf(app)
	if s.GetJob() != nil && (s.GetUpdateDeadline().AsDuration() != 0 ||
		s.GetOnUpdateFailure() != argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_UNSPECIFIED) {
		return resource.Invalidf("%s: a job has no rolling updates: remove the update deadline and the update failure action", is)
	}
	return nil
}

// checkVolumeChanges rejects a spec that changes an immutable property of an existing volume. An
// app update can only grow a volume and change its replica count.
func checkVolumeChanges(st *catalog.State, app *catalogv1.App, spec *argonv1.AppSpec) error {
	for _, want := range appplan.DistinctVolumes(spec.GetVolumes()) {
		i := appplan.IndexOfVolume(app.GetSpec().GetVolumes(), want)
		if i < 0 {
			continue
		}
		for m := range st.InstancesOf(app.GetMeta().GetId()) {
			v, ok := resource.ByName(&st.Volumes, appplan.VolumeName(want, m.GetInstanceOf().GetNumber()))
			if !ok {
				continue
			}
			if err := checkVolumeChange(st, v, app.GetSpec().GetVolumes()[i], want); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkVolumeChange returns an error if a change to an app's spec cannot be applied to the existing
// volume v. The "old" argument is the volume's current entry in the spec, and "want" is the
// requested entry.
func checkVolumeChange(st *catalog.State, v *catalogv1.Volume, old, want *argonv1.AppVolume) error {
	is, size := resource.Object{Kind: "volume", Name: v.GetMeta().GetName()}, want.GetSizeBytes()
	fileSystem := want.GetFileSystem()
	switch {
	case want.GetLocal() != old.GetLocal() && want.GetLocal() != driver.Of(v).Local:
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s exists, and cannot be converted between local and replicated: use a new volume", is)
	case fileSystem != "" && fileSystem != cmp.Or(old.GetFileSystem(), "ext4"):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s exists, and its file system cannot be changed to %s: use a new volume", is, fileSystem)
	case proto.Size(want.GetStorage()) > 0 && !proto.Equal(want.GetStorage(), old.GetStorage()) && !driver.Satisfies(v, want.GetStorage()):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s already exists, and an app update cannot change its storage: "+
				"change its store, class, encryption or server labels on the volume first", is).
			Suggest(resource.Remedy(resource.ActionUpdate, "volume", ""))
	case size == 0 || size == old.GetSizeBytes():
		return nil
	case size < max(v.GetSizeBytes(), v.GetDesiredSizeBytes()):
		return resource.Invalidf("%s cannot shrink from %s to %s",
			is, humanize.IBytes(max(v.GetSizeBytes(), v.GetDesiredSizeBytes())), humanize.IBytes(size))
	}
	return volumes.CheckFileSizeLimit(st, v, size)
}
