package burnin

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/query"
)

// This file creates and removes the burn-in's project.

const (
	// project has a fixed name, so that it also prevents two burn-ins from running at once.
	project = "burn-in"
	// marker is the project's description. A project without it belongs to a user, and is never touched.
	marker = "temporary project of argon cluster burn-in"
)

// createProject ignores an interruption, because the caller removes the project only if createProject succeeds.
func (b *burnIn) createProject(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.timeout)
	defer cancel()
	p := &argonv1.Project{Meta: &argonv1.Meta{Name: project}, Spec: &argonv1.ProjectSpec{Description: marker}}
	_, _, err := client.Create(ctx, b.api, p)
	if connect.CodeOf(err) == connect.CodeAlreadyExists {
		return errors.New("project " + project + " exists: if no other burn-in is running, " +
			"remove it with `argon cluster burn-in --clean`")
	}
	return err
}

// removeProject removes the project with all its contents. It removes users before the objects that they use.
func (b *burnIn) removeProject(ctx context.Context) error {
	p, err := client.Get[*argonv1.Project](ctx, b.api, project)
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	} else if err != nil {
		return err
	}
	if p.GetSpec().GetDescription() != marker {
		return fmt.Errorf("project %s was not created by a burn-in, and is left alone", project)
	}
	for _, remove := range []func(context.Context) error{b.removeMachines, b.removeApps, b.removeData} {
		if err := remove(ctx); err != nil {
			return command.WithAdvice(err, "retry with `argon cluster burn-in --clean`")
		}
	}
	return client.Delete[*argonv1.Project](ctx, b.api, project)
}

// removeMachines also removes the machines' disks and checkpoints.
func (b *burnIn) removeMachines(ctx context.Context) error {
	list := client.All(ctx, b.api.Machines.ListMachines, &argonv1.ListMachinesRequest{},
		(*argonv1.ListMachinesResponse).GetMachines)
	return removeEach(ctx, list, b.api.Machines.RemoveMachine, func(v *argonv1.MachineView) *argonv1.RemoveMachineRequest {
		return &argonv1.RemoveMachineRequest{Name: v.GetMachine().GetMeta().GetName(), Force: true, AcceptLoss: true}
	})
}

// removeApps leaves the share's file server, which is listed as an app, to removeData.
func (b *burnIn) removeApps(ctx context.Context) error {
	apps := func(res *argonv1.ListAppsResponse) []*argonv1.AppView {
		return slices.DeleteFunc(res.GetApps(), func(v *argonv1.AppView) bool { return record.IsShare(v.GetApp()) })
	}
	list := client.All(ctx, b.api.Apps.ListApps, &argonv1.ListAppsRequest{}, apps)
	return removeEach(ctx, list, b.api.Apps.RemoveApp, func(v *argonv1.AppView) *argonv1.RemoveAppRequest {
		return &argonv1.RemoveAppRequest{Name: v.GetApp().GetMeta().GetName(), Force: true, AcceptLoss: true}
	})
}

func (b *burnIn) removeData(ctx context.Context) error {
	_, err := b.api.Shares.RemoveShare(ctx, &argonv1.RemoveShareRequest{Name: shareName, AcceptLoss: true})
	if !isGone(err) {
		return err
	}
	volumes := client.All(ctx, b.api.Volumes.ListVolumes, &argonv1.ListVolumesRequest{},
		(*argonv1.ListVolumesResponse).GetVolumes)
	err = removeEach(ctx, volumes, b.api.Volumes.RemoveVolume, func(v *argonv1.VolumeView) *argonv1.RemoveVolumeRequest {
		return &argonv1.RemoveVolumeRequest{Name: v.GetVolume().GetMeta().GetName(), AcceptLoss: true}
	})
	if err != nil {
		return err
	}
	images := client.All(ctx, b.api.Images.ListImages, &argonv1.ListImagesRequest{},
		(*argonv1.ListImagesResponse).GetImages)
	return removeEach(ctx, images, b.api.Images.RemoveImage, func(i *argonv1.Image) *argonv1.RemoveImageRequest {
		return &argonv1.RemoveImageRequest{Name: i.GetMeta().GetName()}
	})
}

func removeEach[T, Req, Res any](
	ctx context.Context, list iter.Seq2[T, error], remove func(context.Context, *Req) (*Res, error), request func(T) *Req,
) error {
	items, err := query.Collect(list)
	if err != nil {
		return err
	}
	for _, item := range items {
		if _, err := remove(ctx, request(item)); !isGone(err) {
			return err
		}
	}
	return nil
}

// isGone reports whether the result of a removal means that the object no longer exists.
func isGone(err error) bool { return err == nil || connect.CodeOf(err) == connect.CodeNotFound }
