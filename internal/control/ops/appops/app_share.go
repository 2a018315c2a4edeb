package appops

import (
	"path"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/machineops"
)

// A share is stored as an app. Its file server has privileges that no other container has, so only
// package shareops may write its spec.

// resourceOf returns the kind and the name by which users know an app record.
func resourceOf(g *argonv1.App) ops.Resource {
	return ops.Resource{Kind: record.AppNoun(g), Name: g.GetMeta().GetName()}
}

// checkNotShare returns an error if an app record belongs to a share.
func checkNotShare(g *argonv1.App) error {
	if !record.IsShare(g) {
		return nil
	}
	return ops.Errorf(ops.ReasonUnsuitable, "%s is a share, and this operation applies only to apps", g.GetMeta().GetName()).
		Suggest(ops.Remedy(ops.ActionReadHelp, "share", ""))
}

// checkNotFileServer returns an error if a requested spec would make an app a file server, or the
// holder of a server's mount.
func checkNotFileServer(name string, s *argonv1.AppSpec) error {
	if record.ServerMount(s.GetTemplate()) != nil {
		return ops.Invalidf("app %s: container.serverMount applies only to the mounts of shares", name)
	}
	if record.IsFileServer(s.GetTemplate()) {
		return ops.Invalidf("app %s: container.export applies only to shares", name)
	}
	return nil
}

// checkAppShares validates the shares that an app mounts.
func checkAppShares(st *catalog.State, g *argonv1.App) error {
	s := g.GetSpec().GetTemplate()
	var taken []string
	for _, v := range g.GetSpec().GetVolumes() {
		taken = append(taken, v.GetPath())
	}
	for _, use := range s.GetContainer().GetSecrets() {
		taken = append(taken, use.GetPath())
	}
	for _, t := range s.GetContainer().GetTmpfs() {
		taken = append(taken, path.Clean(t.GetPath()))
	}
	return machineops.CheckShares(st, resourceOf(g), s, taken)
}

// checkNotServerMount returns an error if an app holds a server's mount.
func checkNotServerMount(g *argonv1.App) error {
	if record.ServerMount(g.GetSpec().GetTemplate()) == nil {
		return nil
	}
	return ops.Errorf(ops.ReasonUnsuitable, "%s holds a server's mount of a share, and cannot be changed", resourceOf(g))
}

// checkSubvolumeDeletion returns an error if the subvolume of a removed share could not be deleted.
func checkSubvolumeDeletion(g *argonv1.App) error {
	v := g.GetSubvolume()
	if v.GetProblem() == "" || v.GetReleased() {
		return nil
	}
	return ops.Errorf(ops.ReasonInterrupted, "%s remains until its files are deleted from store %s or abandoned: %s", resourceOf(g), v.GetStore(), v.GetProblem())
}
