package backupjob

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// counterparts maps the saved volumes to the current volumes that a restore in place replaces. The volumes of
// the replaced workload match by identity, and then by name. Any other volume must match in both and be unused.
func (r *restorer) counterparts(st *catalog.State, old backupplan.Workload) map[*catalogv1.Volume]*catalogv1.Volume {
	if !r.options.GetReplace() {
		return nil
	}
	candidates := slices.Clone(old.Volumes)
	for _, saved := range r.definition.GetVolumes() {
		v := catalog.Named(&st.Volumes, r.volumeName(saved.GetMeta().GetName()))
		if v != nil && sameOrigin(saved, v) && !slices.Contains(candidates, v) && r.isUnused(st, v) {
			candidates = append(candidates, v)
		}
	}
	byIdentity := func(saved, v *catalogv1.Volume) bool { return sameOrigin(saved, v) && r.mayRename(saved) }
	byName := func(saved, v *catalogv1.Volume) bool {
		return v.GetMeta().GetName() == r.volumeName(saved.GetMeta().GetName())
	}
	byBoth := func(saved, v *catalogv1.Volume) bool { return sameOrigin(saved, v) && byName(saved, v) }
	found := map[*catalogv1.Volume]*catalogv1.Volume{}
	for _, matches := range []func(saved, v *catalogv1.Volume) bool{byBoth, byIdentity, byName} {
		for _, saved := range r.definition.GetVolumes() {
			i := slices.IndexFunc(candidates, func(v *catalogv1.Volume) bool { return matches(saved, v) })
			if i >= 0 && found[saved] == nil && saved.GetCheckpointId() == "" {
				found[saved] = candidates[i]
				candidates = slices.Delete(candidates, i, i+1)
			}
		}
	}
	return found
}

// sameOrigin reports whether two volumes are the same volume, or restored versions of the same volume.
func sameOrigin(a, b *catalogv1.Volume) bool { return record.OriginalID(a) == record.OriginalID(b) }

// mayRename reports whether a saved volume can have any name. A per-instance volume must match its pattern.
func (r *restorer) mayRename(saved *catalogv1.Volume) bool {
	name := saved.GetMeta().GetName()
	return !slices.ContainsFunc(r.definition.GetApp().GetSpec().GetVolumes(), func(mount *argonv1.AppVolume) bool {
		return mount.GetName() != name && appplan.MatchesVolume(mount, name)
	})
}

// isUnused reports whether no workload has a volume, not even an app without instances. It ignores the jobs that
// the restored app depends on, because they may share its volumes.
func (r *restorer) isUnused(st *catalog.State, v *catalogv1.Volume) bool {
	for app := range st.Apps.InProject() {
		mayShare := app.GetSpec().GetJob() != nil && dependsOn(r.definition.GetApp(), app.GetMeta().GetName())
		if !mayShare && backupplan.Mounts(app, v.GetMeta().GetName()) {
			return false
		}
	}
	return volumes.MachineUsing(st, v) == nil
}
