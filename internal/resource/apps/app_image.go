package apps

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// guardImage makes the transaction conflict with the garbage collection of the app's image.
func guardImage(st *catalog.State, app *catalogv1.App, txn *catalog.Txn) {
	id := app.GetSpec().GetTemplate().GetContainer().GetImageId()
	had := catalog.RevisionImages(st.Apps.Get(app.GetMeta().GetId()))
	if i := st.Images.Get(id); i.GetAutomatic() && !slices.Contains(had, id) {
		txn.Touch(i)
	}
}

// imageWarnings reports where an app treats its image differently than Docker would.
func imageWarnings(st *catalog.State, old, app *catalogv1.App) (warnings []string) {
	template := app.GetSpec().GetTemplate()
	warn := func(format string, args ...any) {
		warnings = append(warnings, "app "+app.GetMeta().GetName()+": "+fmt.Sprintf(format, args...))
	}
	i := st.Images.Get(template.GetContainer().GetImageId())
	for _, w := range i.GetConfig().GetWarnings() {
		warn("image %s: %s", i.GetMeta().GetName(), w)
	}
	for _, v := range app.GetSpec().GetVolumes() {
		if appplan.IsImageVolume(v) && appplan.IndexOfVolume(old.GetSpec().GetVolumes(), v) < 0 {
			warn("the image's VOLUME %.100q is stored in volume %s", v.GetPath(), v.GetName())
		}
	}
	for _, v := range old.GetSpec().GetVolumes() {
		if appplan.IsImageVolume(v) && appplan.IndexOfVolume(app.GetSpec().GetVolumes(), v) < 0 {
			warn("volume %s is no longer mounted at %.100q, and keeps its files", v.GetName(), v.GetPath())
		}
	}
	effect := "files there are lost when an instance restarts"
	if template.GetContainer().GetReadOnly() {
		effect = "the directory is read-only"
	}
	for _, dir := range i.GetConfig().GetVolumes() {
		if !isMounted(app.GetSpec(), dir) {
			warn("the image declares VOLUME %.100q, but no volume is mounted there: %s", dir, effect)
		}
	}
	for _, use := range template.GetShares() {
		if use.GetSeed() && !sharerecord.CanSeed(st, use) {
			warn("share %s is not seeded from the image, because it is read-only or has root squash", use.GetName())
		}
	}
	return warnings
}

// mountImageVolumes gives each instance a volume for each VOLUME of its image, like Docker's anonymous volumes.
func mountImageVolumes(st *catalog.State, app *catalogv1.App) {
	s, stored := app.GetSpec(), st.Apps.Get(app.GetMeta().GetId())
	dropReplacedImageVolumes(s)
	i, _ := st.Resolve(catalog.KindImage, s.GetTemplate().GetContainer().GetImageId()).(*catalogv1.Image)
	if i == nil { // A plan of apply precedes the pull. The next version of an image usually has the same volumes.
		i = st.Images.Get(stored.GetSpec().GetTemplate().GetContainer().GetImageId())
	}
	had, mayAdd := stored.GetSpec().GetVolumes(), len(i.GetConfig().GetVolumes()) > 0 && mayAddImageVolumes(stored, s)
	for _, dir := range i.GetConfig().GetVolumes() { // A directory precedes those inside it.
		v := appplan.ImageVolume(app, dir)
		kept := slices.IndexFunc(had, func(h *argonv1.AppVolume) bool { return h.GetPath() == v.GetPath() && appplan.IsImageVolume(h) })
		switch {
		case isMounted(s, dir):
		case kept >= 0:
			s.Volumes = append(s.Volumes, proto.CloneOf(had[kept]))
		case mayAdd && canPersist(v.GetPath()) && len(s.Volumes) < resource.MaxDisks:
			s.Volumes = append(s.Volumes, v)
		}
	}
}

// mayAddImageVolumes excludes jobs, and start-first updates, which cannot pass volumes on. It also excludes a change
// that restarts no instance, because a new mount would, and would so discard the files that it is meant to keep.
func mayAddImageVolumes(stored *catalogv1.App, s *argonv1.AppSpec) bool {
	was := Spec(stored)
	was.Stopped = s.GetStopped()
	return s.GetJob() == nil && s.GetUpdateOrder() != argonv1.UpdateOrder_UPDATE_ORDER_START_FIRST &&
		(stored == nil || !appplan.SameInstances(was, s))
}

// dropReplacedImageVolumes lets any other mount take the place of a VOLUME's own volume, which keeps its data.
func dropReplacedImageVolumes(s *argonv1.AppSpec) {
	explicit := &argonv1.AppSpec{Template: s.GetTemplate(), Volumes: slices.DeleteFunc(slices.Clone(s.Volumes), appplan.IsImageVolume)}
	s.Volumes = slices.DeleteFunc(s.Volumes, func(v *argonv1.AppVolume) bool {
		return appplan.IsImageVolume(v) && isMounted(explicit, v.GetPath())
	})
}

// canPersist excludes the paths that cannot be mounted, and those whose files describe a running system.
func canPersist(dir string) bool {
	isAbove := func(parent string) bool { return filetree.Within(dir, parent) }
	return dir != "/" && !strings.Contains(dir, ":") &&
		!slices.ContainsFunc([]string{"/dev", "/proc", "/sys", "/run", "/var/run"}, isAbove)
}

// isMounted reports whether a VOLUME is inside one of an app's mounts, or is the path of a secret.
func isMounted(s *argonv1.AppSpec, dir string) bool {
	c := s.GetTemplate().GetContainer()
	mounted := slices.Concat(
		mountPaths(s.GetVolumes()), mountPaths(s.GetTemplate().GetShares()), mountPaths(c.GetTmpfs()), mountPaths(c.GetSecrets()))
	return slices.ContainsFunc(mounted, func(at string) bool { return filetree.Within(path.Join("/", dir), at) })
}

func mountPaths[M interface{ GetPath() string }](mounts []M) (paths []string) {
	for _, m := range mounts {
		paths = append(paths, path.Clean(m.GetPath()))
	}
	return paths
}
