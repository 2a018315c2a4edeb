package backupplan

import (
	"cmp"
	"slices"
	"strings"
	"sync"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// appVolumes returns the volumes of an app's instances. A volume that several apps mount in turn is
// part of only one of them.
func appVolumes(st *catalog.State, app *catalogv1.App) (list []*catalogv1.Volume) {
	claims := sync.OnceValue(func() map[*catalogv1.Volume]claim { return strongestClaims(st.InProjectOf(app)) })
	owns := func(v *catalogv1.Volume) bool {
		if user := serviceUsing(st, v); user != nil { // The usual case needs no search through all apps.
			return user.GetMeta().GetId() == app.GetMeta().GetId()
		}
		strongest, claimed := claims()[v]
		return !claimed || strongest.appID == app.GetMeta().GetId()
	}
	seen := map[*catalogv1.Volume]bool{}
	for _, mount := range app.GetSpec().GetVolumes() {
		for _, v := range mountedVolumes(st, app, mount) {
			if !seen[v] && owns(v) {
				list = append(list, v)
			}
			seen[v] = true
		}
	}
	return list
}

// serviceUsing returns the service whose instance has a volume that still matches one of its mounts, or nil.
func serviceUsing(st *catalog.State, v *catalogv1.Volume) *catalogv1.App {
	for m := range st.MachinesOf(v.GetMeta().GetId()) {
		user := st.Apps.Get(m.GetInstanceOf().GetAppId())
		if user != nil && isService(user) && Mounts(user, v.GetMeta().GetName()) {
			return user
		}
	}
	return nil
}

// claim is an app's claim to a volume that matches one of its mounts.
type claim struct {
	appID      string
	precedence int
}

// strongestClaims returns the owner of each app volume in the selected project. A current instance takes
// precedence over an absent instance, and then a service over a job. The older app wins a tie.
func strongestClaims(st *catalog.State) map[*catalogv1.Volume]claim {
	claims, matches := map[*catalogv1.Volume]claim{}, mountMatches{}
	for app := range st.Apps.InProject() {
		current := MountedNames(st, app)
		for _, mount := range app.GetSpec().GetVolumes() {
			volumes, _ := matches.of(st, app, mount)
			for _, v := range volumes {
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

// mountMatches caches the results of mountedVolumes for one state, by project and name of the mount. Many jobs can have
// the same mount, which can match thousands of volumes.
type mountMatches map[[2]string][]*catalogv1.Volume

func (m mountMatches) of(st *catalog.State, app *catalogv1.App, mount *argonv1.AppVolume) (_ []*catalogv1.Volume, cached bool) {
	key := [2]string{app.GetMeta().GetProject(), mount.GetName()}
	if _, cached = m[key]; !cached {
		m[key] = mountedVolumes(st, app, mount)
	}
	return m[key], cached
}

// notSeenBefore returns the volumes of an app's mounts, except for the mounts that an earlier app also has.
func (m mountMatches) notSeenBefore(st *catalog.State, app *catalogv1.App) (list []*catalogv1.Volume) {
	for _, mount := range app.GetSpec().GetVolumes() {
		if volumes, cached := m.of(st, app, mount); !cached {
			list = append(list, volumes...)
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
