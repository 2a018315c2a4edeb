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
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// guardImage makes the transaction conflict with the garbage collection of the app's image.
func guardImage(st *catalog.State, app *catalogv1.App, txn *catalog.Txn) {
	id := app.GetSpec().GetTemplate().GetContainer().GetImageId()
	had := catalog.RevisionImages(st.Apps.Get(app.GetMeta().GetId()))
	if i := st.Images.Get(id); i.GetAutomatic() && !slices.Contains(had, id) {
		txn.Touch(proto.CloneOf(i))
	}
}

// imageWarnings reports where an app treats its image differently than Docker would.
func imageWarnings(st *catalog.State, app *catalogv1.App) (warnings []string) {
	template := app.GetSpec().GetTemplate()
	warn := func(format string, args ...any) {
		warnings = append(warnings, "app "+app.GetMeta().GetName()+": "+fmt.Sprintf(format, args...))
	}
	i := st.Images.Get(template.GetContainer().GetImageId())
	for _, w := range i.GetConfig().GetWarnings() {
		warn("image %s: %s", i.GetMeta().GetName(), w)
	}
	effect := "files there are lost when an instance restarts"
	if template.GetContainer().GetReadOnly() {
		effect = "the directory is read-only"
	}
	for _, dir := range unmountedVolumes(i.GetConfig(), app.GetSpec()) {
		warn("the image declares VOLUME %.100q, but no volume is mounted there: %s", dir, effect)
	}
	for _, use := range template.GetShares() {
		if use.GetSeed() && !sharerecord.CanSeed(st, use) {
			warn("share %s is not seeded from the image, because it is read-only or has root squash", use.GetName())
		}
	}
	return warnings
}

// unmountedVolumes returns the image's VOLUME paths that lie in none of the app's mounts.
func unmountedVolumes(config *argonv1.ImageConfig, s *argonv1.AppSpec) []string {
	mounted := slices.Concat(mountPaths(s.GetVolumes()), mountPaths(s.GetTemplate().GetShares()),
		mountPaths(s.GetTemplate().GetContainer().GetTmpfs()))
	return slices.DeleteFunc(slices.Clone(config.GetVolumes()), func(dir string) bool {
		return slices.ContainsFunc(mounted, func(at string) bool { return strings.HasPrefix(path.Join("/", dir)+"/", at+"/") })
	})
}

func mountPaths[M interface{ GetPath() string }](mounts []M) (paths []string) {
	for _, m := range mounts {
		paths = append(paths, path.Clean(m.GetPath()))
	}
	return paths
}
