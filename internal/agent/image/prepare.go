package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
)

// A project can have maxUnpacks unpack jobs on a server. Each job may need a decompression window of 128 MiB. A job
// stops counting after maxUnpackTurn.
const maxUnpacks, maxUnpackTurn = 8, 24 * time.Hour

// This file prepares images for workloads, and reports on that as their failover target (docs/decisions/0128).

// maxAdvanceJobs limits the images that are prepared in advance at one time, which competes with running workloads.
const maxAdvanceJobs = 2

// Preparation describes what a workload that needs an image is waiting for. It is empty if the workload can start from the
// image now. err is the failure of the last attempt to unpack the image, which is retried.
func (p *Pass) Preparation(imageID string) (waitReason string, err error) {
	image := p.plan.State.Images.Get(imageID)
	name := cmp.Or(image.GetMeta().GetName(), imageID)
	switch {
	case !p.Has(imageID):
		waitReason = fmt.Sprintf("image %s is being copied to the server", name)
	case hasTree(image) && !p.rc.unpacked[imageID]:
		waitReason = fmt.Sprintf("image %s is being unpacked", name)
		_, err = p.plan.Failure(jobKey(imageID))
	default:
		return "", nil
	}
	if n := p.rc.progress[imageID]; n > 0 {
		waitReason += fmt.Sprintf(" (%s so far)", humanize.IBytes(uint64(n)))
	}
	if !errors.As(err, new(unpackError)) {
		err = nil
	}
	return waitReason, err
}

// unpackError distinguishes a failure to unpack an image from the failures of the image's other jobs.
type unpackError struct{ error }

func (rc *Reconciler) unpack(ctx context.Context, id, project string) error {
	endTurn, err := rc.unpacking.Await(ctx, project, maxUnpackTurn)
	if err != nil {
		return err
	}
	defer endTurn()
	report, end := rc.trackProgress(id)
	defer end()
	if err := rc.storage.Unpack(ctx, id, report); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return unpackError{err}
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.unpacked[id] = true
	return nil
}

// trackProgress returns a callback that publishes the bytes of a job at most once per reconcile.ProgressInterval, and a function
// that ends the job's progress.
func (rc *Reconciler) trackProgress(id string) (report func(bytes int64), end func()) {
	last := rc.Now()
	report = func(bytes int64) {
		if now := rc.Now(); now.Sub(last) >= reconcile.ProgressInterval {
			last = now
			rc.mu.Lock()
			defer rc.mu.Unlock()
			rc.progress[id] = bytes
		}
	}
	return report, func() {
		rc.mu.Lock()
		defer rc.mu.Unlock()
		delete(rc.progress, id)
	}
}

// advanceJob prepares an image of a project in advance.
type advanceJob struct {
	reconcile.Job
	project string
}

// planAdvanceJobs continues the running jobs that prepare images in advance, and adds more jobs up to the limit. A project has
// one job at a time, so that its images cannot hold up those of other projects.
func (p *Pass) planAdvanceJobs() {
	busy, waiting := map[string]bool{}, []string{}
	for _, key := range slices.Sorted(maps.Keys(p.advance)) {
		switch retryAt, _ := p.plan.Failure(key); {
		case p.plan.Running(key) != nil:
			busy[p.advance[key].project] = true
			p.plan.Add(key, p.advance[key].Job)
		case p.plan.Now.Before(retryAt): // The job keeps its backoff, and does not start.
			p.plan.Add(key, p.advance[key].Job)
		default:
			waiting = append(waiting, key)
		}
	}
	for _, key := range waiting {
		if j := p.advance[key]; len(busy) < maxAdvanceJobs && !busy[j.project] {
			busy[j.project] = true
			p.plan.Add(key, j.Job)
		}
	}
}

// planTargetReport records which of a workload's images this server has prepared.
func (p *Pass) planTargetReport(m *catalogv1.Machine) {
	rc, id := p.rc, m.GetMeta().GetId()
	target := &catalogv1.FailoverTarget{ServerId: rc.ServerID}
	for _, imageID := range p.plan.State.ImagesToRun(m) {
		if waitReason, _ := p.Preparation(imageID); waitReason == "" {
			target.ReadyImageIds = append(target.ReadyImageIds, imageID)
		} else if _, err := p.plan.Failure(jobKey(imageID)); err != nil {
			target.Error = fieldlimit.Truncate(err.Error())
		}
	}
	if proto.Equal(p.plan.State.TargetAfter(m, target), m.GetFailoverTarget()) {
		return
	}
	p.plan.Add("target/"+id, reconcile.Job{Step: "report", Run: func(ctx context.Context) error {
		return rc.reportTarget(ctx, id, target)
	}})
}

func (rc *Reconciler) reportTarget(ctx context.Context, machineID string, target *catalogv1.FailoverTarget) error {
	_, err := rc.Store.Machines.Update(ctx, machineID, func(m *catalogv1.Machine) error {
		next := rc.View.State().TargetAfter(m, target)
		if next.GetServerId() != rc.ServerID || proto.Equal(m.GetFailoverTarget(), next) {
			return reconcile.ErrStale
		}
		m.FailoverTarget = next
		return nil
	})
	return reconcile.UpdateError("report the prepared images", err)
}
