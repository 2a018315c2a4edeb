package backupplan

import (
	"cmp"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// appVolumes returns the volumes of an app's instances. A volume that several apps mount in turn is
// part of only one of them.
func appVolumes(st *catalog.State, app *catalogv1.App) []*catalogv1.Volume {
	return volumeOwners{}.volumesOf(st, app)
}

// volumeOwners caches the results of strongestClaims for one state, by project.
type volumeOwners map[string]map[*catalogv1.Volume]claim

// claim is an app's claim to a volume that matches one of its mounts.
type claim struct {
	appID      string
	precedence int
}

func (o volumeOwners) volumesOf(st *catalog.State, app *catalogv1.App) (list []*catalogv1.Volume) {
	seen := map[*catalogv1.Volume]bool{}
	for _, mount := range app.GetSpec().GetVolumes() {
		for _, v := range mountedVolumes(st, app, mount) {
			if !seen[v] && o.owns(st, app, v) {
				list = append(list, v)
			}
			seen[v] = true
		}
	}
	return list
}

// owns reports whether a volume that matches one of app's mounts is backed up with app.
func (o volumeOwners) owns(st *catalog.State, app *catalogv1.App, v *catalogv1.Volume) bool {
	id, project := app.GetMeta().GetId(), app.GetMeta().GetProject()
	for m := range st.MachinesOf(v.GetMeta().GetId()) { // The usual case needs no search through all apps.
		user := st.Apps.Get(m.GetInstanceOf().GetAppId())
		if user != nil && isService(user) && Mounts(user, v.GetMeta().GetName()) {
			return user.GetMeta().GetId() == id
		}
	}
	if o[project] == nil {
		o[project] = strongestClaims(st.In(project))
	}
	strongest, claimed := o[project][v]
	return !claimed || strongest.appID == id
}

// strongestClaims returns the owner of each app volume in the selected project. A current instance takes
// precedence over an absent instance, and then a service over a job. The older app wins a tie.
func strongestClaims(st *catalog.State) map[*catalogv1.Volume]claim {
	claims := map[*catalogv1.Volume]claim{}
	for app := range st.Apps.InProject() {
		current := MountedNames(st, app)
		for _, mount := range app.GetSpec().GetVolumes() {
			for _, v := range mountedVolumes(st, app, mount) {
				c := claim{appID: app.GetMeta().GetId(), precedence: 1}
				if _, found := slices.BinarySearch(current, v.GetMeta().GetName()); found {
					c.precedence += 2
				}
				if isService(app) {
					c.precedence++
				}
				if cmp.Or(c.precedence-claims[v].precedence, cmp.Compare(claims[v].appID, c.appID)) > 0 {
					claims[v] = c
				}
			}
		}
	}
	return claims
}

// MountedNames returns the sorted names of the volumes that an app's spec calls for. app may be nil.
func MountedNames(st *catalog.State, app *catalogv1.App) (names []string) {
	for _, mount := range app.GetSpec().GetVolumes() {
		if !strings.Contains(mount.GetName(), appplan.InstancePlaceholder) {
			names = append(names, mount.GetName())
			continue
		}
		for _, slot := range appplan.Slots(st, app) {
			names = append(names, appplan.VolumeName(mount, slot.Number))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// mountedVolumes returns the volumes that match one mount of an app. It includes those of instances that
// are gone because of a drain or a scale-down, since they get their data back when they return.
func mountedVolumes(st *catalog.State, app *catalogv1.App, mount *argonv1.AppVolume) (list []*catalogv1.Volume) {
	for _, v := range appplan.MountedVolumes(st, app, mount) {
		if !appplan.PerInstance(mount) || isUserVolume(v) && !isMachineDisk(st, v) {
			list = append(list, v)
		}
	}
	return list
}

func isMachineDisk(st *catalog.State, v *catalogv1.Volume) bool {
	users := slices.Collect(st.MachinesOf(v.GetMeta().GetId()))
	return slices.ContainsFunc(users, func(m *catalogv1.Machine) bool { return m.GetInstanceOf() == nil })
}

func isService(app *catalogv1.App) bool { return app.GetSpec().GetJob() == nil }

// Mounts reports whether the name of a volume matches one of an app's mounts.
func Mounts(app *catalogv1.App, volume string) bool {
	return slices.ContainsFunc(app.GetSpec().GetVolumes(), func(mount *argonv1.AppVolume) bool {
		return appplan.MatchesVolume(mount, volume)
	})
}
