package backupjob

import (
	"slices"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/backups"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// ofKinds returns the entries whose subjects have one of the given kinds.
func ofKinds(entries []*restorer, kinds ...string) []*restorer {
	return slices.DeleteFunc(slices.Clone(entries), func(e *restorer) bool { return !slices.Contains(kinds, e.to.GetKind()) })
}

// inStages divides entries into stages, so that each entry requires only entries of earlier stages.
// The entries of a dependency cycle, and their dependents, share the last stage.
func inStages(entries []*restorer) [][]*restorer {
	stages := [][]*restorer{ofKinds(entries, catalog.KindCluster), ofKinds(entries, backups.KindShare, catalog.KindVolume)}
	pending := ofKinds(entries, catalog.KindMachine, catalog.KindApp)
	for len(pending) > 0 {
		var ready, blocked []*restorer
		for _, e := range pending {
			if slices.ContainsFunc(pending, e.requires) {
				blocked = append(blocked, e)
			} else {
				ready = append(ready, e)
			}
		}
		if len(ready) == 0 {
			return append(stages, blocked)
		}
		stages, pending = append(stages, ready), blocked
	}
	return stages
}

// requires reports whether another app must be restored first. An app can join only an existing
// messaging group, and a job would create an empty volume in place of a volume in the other app's backup.
func (r *restorer) requires(other *restorer) bool {
	if other == r || other.to.GetKind() != catalog.KindApp || other.to.GetProject() != r.to.GetProject() {
		return false
	}
	spec := r.definition.GetApp().GetSpec()
	if spec.GetTemplate().GetContainer().GetMessagingGroup() == other.to.GetName() {
		return true
	}
	if spec.GetJob() == nil {
		return false
	}
	for _, mount := range spec.GetVolumes() {
		for _, v := range other.definition.GetVolumes() {
			if apps.MatchesVolume(mount, v.GetMeta().GetName()) {
				return true
			}
		}
	}
	return false
}
