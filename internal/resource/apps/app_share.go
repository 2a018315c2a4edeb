package apps

import (
	"path"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

// A share is stored as an app. Its file server has privileges that no other container has, so only
// package shares may write its spec.

// resourceOf returns the kind and the name by which users know an app record.
func resourceOf(app *catalogv1.App) resource.Object {
	return resource.Object{Kind: record.AppNoun(app), Name: app.GetMeta().GetName()}
}

// checkNotShare returns an error if an app record belongs to a share.
func checkNotShare(app *catalogv1.App) error {
	if !record.IsShare(app) {
		return nil
	}
	return resource.Errorf(resource.ReasonUnsuitable, "%s is a share, and this operation applies only to apps", app.GetMeta().GetName()).
		Suggest(resource.Remedy(resource.ActionReadHelp, "share", ""))
}

// checkNotFileServer returns an error if a requested spec would make an app a file server, or the
// holder of a server's mount.
func checkNotFileServer(name string, s *argonv1.AppSpec) error {
	if record.ServerMount(s.GetTemplate()) != nil {
		return resource.Invalidf("app %s: container.serverMount applies only to the mounts of shares", name)
	}
	if record.IsFileServer(s.GetTemplate()) {
		return resource.Invalidf("app %s: container.export applies only to shares", name)
	}
	return nil
}

func checkAppShares(st *catalog.State, app *catalogv1.App) error {
	s := app.GetSpec().GetTemplate()
	var taken []string
	for _, v := range app.GetSpec().GetVolumes() {
		taken = append(taken, v.GetPath())
	}
	for _, use := range s.GetContainer().GetSecrets() {
		taken = append(taken, use.GetPath())
	}
	for _, t := range s.GetContainer().GetTmpfs() {
		taken = append(taken, path.Clean(t.GetPath()))
	}
	return machines.CheckShares(st, resourceOf(app), s, taken)
}

// checkNotServerMount returns an error if an app holds a server's mount.
func checkNotServerMount(app *catalogv1.App) error {
	if record.ServerMount(app.GetSpec().GetTemplate()) == nil {
		return nil
	}
	return resource.Errorf(resource.ReasonUnsuitable, "%s holds a server's mount of a share, and cannot be changed", resourceOf(app))
}
