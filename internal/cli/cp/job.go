package cp

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/container/filetool"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file provides the container for a copy. A volume or a share gets a temporary job.

const (
	mountPath      = "/files"
	jobMemory      = 128 << 20
	removalTimeout = time.Minute
)

// jobName is the same for all copies of one volume or share, so that they exclude each other.
func (l location) jobName() string {
	sum := sha256.Sum256([]byte(l.kind + "/" + l.name))
	return fmt.Sprintf("cp-%.30s-%x", l.name, sum[:4])
}

// open returns a location with the path that its container sees. The caller must call release.
func (c copier) open(ctx context.Context, l location, readOnly bool) (_ location, release func(), err error) {
	switch l.kind {
	case "", catalog.KindMachine:
		return l, func() {}, nil
	case catalog.KindApp:
		return l, func() {}, c.checkInstance(ctx, l.name)
	}
	job, err := c.newJob(ctx, l, readOnly)
	if err != nil {
		return l, nil, err
	}
	if err := c.removeAbandonedJob(ctx, l); err != nil {
		return l, nil, err
	}
	if _, _, err := client.Create(ctx, c.client, job); err != nil {
		return l, nil, err
	}
	release = func() { c.removeJob(ctx, l) }
	if err := c.awaitJob(ctx, l); err != nil {
		release()
		return l, nil, err
	}
	l.path = mountPath + l.path
	return l, release, nil
}

func (c copier) checkInstance(ctx context.Context, name string) error {
	app, err := client.Get[*argonv1.App](ctx, c.client, name)
	if n := len(app.GetStatus().GetInstances()); n > 1 && c.instance == 0 {
		return fmt.Errorf("app %s has %d instances: choose one with --instance", name, n)
	}
	return err
}

func (c copier) newJob(ctx context.Context, l location, readOnly bool) (*argonv1.App, error) {
	t := &argonv1.MachineSpec{
		MemoryBytes: jobMemory, Container: &argonv1.Container{Command: filetool.Command(filetool.Idle), ReadOnly: true},
	}
	job := &argonv1.App{Meta: &argonv1.Meta{Name: l.jobName()}, Spec: &argonv1.AppSpec{Job: &argonv1.Job{}, Template: t}}
	if l.kind == catalog.KindVolume {
		job.Spec.Volumes = []*argonv1.AppVolume{{Name: l.name, Path: mountPath, ReadOnly: readOnly}}
		return job, c.checkVolumeIdle(ctx, l)
	}
	share, err := client.Get[*argonv1.Share](ctx, c.client, l.name)
	t.Shares = []*argonv1.ShareMount{{Name: l.name, Path: mountPath, ReadOnly: readOnly}}
	t.Networks = []*argonv1.NetworkInterface{{NetworkId: share.GetSpec().GetNetworkId()}}
	return job, err
}

// checkVolumeIdle refuses a missing volume, which the job would create, and a volume for which the job would wait.
func (c copier) checkVolumeIdle(ctx context.Context, l location) error {
	if _, err := client.Get[*argonv1.Volume](ctx, c.client, l.name); err != nil {
		return err
	}
	usesVolume := func(m *argonv1.Machine) bool {
		return client.IsRunning(m) && slices.Contains(m.GetStatus().GetVolumeNames(), l.name)
	}
	users, err := c.appsMounting(ctx, l)
	for _, app := range users {
		if !app.GetSpec().GetStopped() && slices.ContainsFunc(app.GetStatus().GetInstances(), usesVolume) {
			return fmt.Errorf("app %s is using volume %s: stop the app, or use %[1]s:PATH", app.GetMeta().GetName(), l.name)
		}
	}
	return err
}

// appsMounting returns the apps that mount a volume or a share, except for its temporary job.
func (c copier) appsMounting(ctx context.Context, l location) ([]*argonv1.App, error) {
	isVolume := func(m *argonv1.AppVolume) bool {
		return l.kind == catalog.KindVolume && appplan.MatchesVolume(m, l.name)
	}
	isShare := func(m *argonv1.ShareMount) bool { return l.kind == catalog.KindShare && m.GetName() == l.name }
	apps, err := client.List[*argonv1.App](ctx, c.client, "", nil)
	return slices.DeleteFunc(apps, func(app *argonv1.App) bool {
		s := app.GetSpec()
		mounts := slices.ContainsFunc(s.GetVolumes(), isVolume) || slices.ContainsFunc(s.GetTemplate().GetShares(), isShare)
		return !mounts || app.GetMeta().GetName() == l.jobName()
	}), err
}

func (c copier) removeAbandonedJob(ctx context.Context, l location) error {
	api, err := c.sess.Dial() // c.client would stay pinned to the old job.
	if err != nil {
		return err
	}
	defer api.Close()
	job, err := client.Get[*argonv1.App](ctx, api, l.jobName())
	if missing, err := watch.IsNotFound(err); missing || err != nil {
		return err
	}
	if job.GetStatus().GetRunEnded() == nil {
		return fmt.Errorf("another copy is using %s %s: wait for it, or cancel it with `argon app rm %s --force`",
			l.kind, l.name, l.jobName())
	}
	return client.Delete[*argonv1.App](ctx, api, l.jobName())
}

func (c copier) awaitJob(ctx context.Context, l location) error {
	p := c.sess.StartProgress("mounting " + l.kind + " " + l.name)
	defer p.Stop()
	deadline := time.Now().Add(workload.StallTimeout)
	return watch.Resource(ctx, c.client, l.jobName(), func(job *argonv1.App) (bool, error) {
		why, failed := appplan.Blocker(job.GetStatus()), job.GetStatus().GetRunEnded() != nil
		for _, m := range job.GetStatus().GetInstances() {
			if client.IsRunning(m) {
				return true, nil
			}
			why = cmp.Or(m.GetStatus().GetReason(), why)
		}
		if failed || time.Now().After(deadline) {
			return false, fmt.Errorf("mount %s %s: %s", l.kind, l.name, cmp.Or(why, "the job did not start"))
		}
		return false, nil
	})
}

// removeJob also runs after an interrupt.
func (c copier) removeJob(ctx context.Context, l location) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), removalTimeout)
	defer cancel()
	req := &argonv1.DeleteResourceRequest{Kind: catalog.KindApp, Name: l.jobName(), Force: true, AcceptLoss: true}
	if _, err := c.client.Resources.DeleteResource(ctx, req); err != nil {
		c.sess.Warn([]string{fmt.Sprintf("remove the temporary app %s: %v", l.jobName(), err)})
	}
}
