package image

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// imageStep is the next action for this server's copy of an image.
type imageStep uint8

const (
	noImageStep imageStep = iota
	fetch
	// fetchToRun fetches a copy of an image that an app instance needs. The image's record does not
	// list such a copy; see imageUse.
	fetchToRun
	// confirm marks this server's copy of an image as ready in the image's record.
	confirm
	// recheck looks on disk for this server's copy of an image. The step is needed when the image's
	// record lists the copy as ready, but the reconciler does not know of the copy. Such a copy was
	// either just imported or has been lost.
	recheck
	// keepImage adds this server's copy of an image back to the image's record. The copy was
	// dropped from the record while this server was down.
	keepImage
	deleteImage
	// removeTree deletes the unpacked files of an image that this server only stores.
	removeTree
	repair
	// unpack prepares a container image for a workload.
	unpack
)

func (s imageStep) String() string {
	return [...]string{"leave", "fetch", "fetch to run", "confirm", "recheck", "keep", "delete", "remove tree", "repair", "unpack"}[s]
}

// imageUse describes why this server needs an image.
type imageUse struct {
	// The read field is set if a replica on this server reads from the image. A copy that is needed
	// for this reason is listed in the image's record.
	read bool
	// The run field is set if an app instance on this server uses the image. It is also set if such
	// an instance last ran here, or would fail over to this server. A copy that is needed only for this
	// reason is not listed in the image's record. An app may run on every server, and thousands of
	// servers cannot all write to one record.
	run bool
	// The recent field is set if the image is unpacked, and was in use within treeRetention. A workload that has left for a
	// drain is likely to make this server its failover target.
	recent bool
	// The recordLost field is set if a recovery of the catalog may have lost the image's record.
	recordLost bool
}

// nextForImage returns the next step for this server's copy of an image. The "here" parameter
// reports whether the copy exists locally.
//
// The image parameter is nil if the image's record was deleted. The copy is then deleted too,
// unless it is in use on this server. This differs from volume replicas, which are not deleted when
// their record is missing.
func nextForImage(image *catalogv1.Image, serverID string, here, hasSource bool, use imageUse) imageStep {
	c := copyOn(image, serverID)
	switch {
	case c == nil && here && use.read && image != nil:
		return keepImage
	case c == nil && here && (use.read || use.run || use.recordLost):
		return noImageStep
	case c == nil && here && image != nil && !image.GetRemoving() && !hasSource: // This may be the last copy.
		return keepImage
	case c == nil && here && use.recent:
		return noImageStep
	case c == nil && here:
		return deleteImage
	case c == nil && use.run && hasSource:
		return fetchToRun
	case c == nil:
		return noImageStep
	case here && !c.GetReady():
		return confirm
	case !here && c.GetReady():
		return recheck
	case !here && hasSource:
		return fetch
	}
	return noImageStep
}

// copyOn returns a server's copy of an image, or nil if it has none.
func copyOn(image *catalogv1.Image, serverID string) *argonv1.ImageCopy {
	for _, c := range image.GetCopies() {
		if c.GetServerId() == serverID {
			return c
		}
	}
	return nil
}

// Plan adds the next job for each image that this server has or needs.
func (p *Pass) Plan() {
	rc := p.rc
	toRun := p.plan.State.ImagesNeededOn(rc.ServerID)
	ids := maps.Clone(toRun)
	for i := range p.plan.State.ImagesOn(rc.ServerID) {
		ids[i.GetMeta().GetId()] = true
	}
	for id := range rc.images {
		ids[id] = true
	}
	for id := range ids {
		now, needed := toRun[id]
		_ = p.plan.Object(catalog.KindImage, id, func() { p.planImage(id, needed, now) })
	}
	p.planAdvanceJobs()
	for m := range p.plan.State.MachinesFailingOverTo(rc.ServerID) {
		p.planTargetReport(m)
	}
}

func jobKey(imageID string) string { return "image/" + imageID }

// planImage plans the next job for an image. toRun and now are as in the result of State.ImagesNeededOn.
func (p *Pass) planImage(id string, toRun, now bool) {
	rc := p.rc
	image := p.plan.State.Images.Get(id)
	from := p.imageSources(image)
	use := imageUse{read: lineage.ImageInUse(p.plan.State, id, rc.ServerID), run: toRun}
	use.recordLost = rc.observeRecord(p.plan.State, id)
	expired := rc.images[id] && rc.idle.expired(image, use.run, p.plan.Now)
	use.recent = rc.unpacked[id] && !expired && image != nil && !image.GetRemoving()
	step := nextForImage(image, rc.ServerID, rc.images[id], len(from) > 0, use)
	if expired && step == noImageStep {
		step = removeTree
	}
	if step == noImageStep && image != nil && rc.images[id] && rc.storage.Suspect(id) && !p.plan.Now.Before(rc.nextRepair[id]) {
		step = repair
	}
	if step == noImageStep && toRun && rc.images[id] && hasTree(image) && !rc.unpacked[id] {
		step = unpack
	}
	j := reconcile.Job{Step: step.String()}
	switch step {
	case noImageStep:
		return
	case fetch:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.fetch(ctx, image, from) }
	case fetchToRun:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.fetchToRun(ctx, image, from) }
	case unpack:
		j.Cancelable, j.Costly, j.Run = true, true, func(ctx context.Context) error { return rc.unpack(ctx, id, image.GetMeta().GetProject()) }
	case confirm:
		j.Run = func(ctx context.Context) error { return rc.setReady(ctx, id, true) }
	case recheck:
		j.Run = func(ctx context.Context) error { return rc.recheckImage(ctx, id) }
	case keepImage:
		j.Run = func(ctx context.Context) error { return rc.Request(ctx, id) }
	case removeTree:
		j.Run = func(ctx context.Context) error { return rc.removeTree(ctx, id) }
	case repair:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.repair(ctx, image, from) }
	case deleteImage:
		j.Run = func(ctx context.Context) error { return rc.deleteImage(ctx, id) }
	}
	if !now && (step == fetchToRun || step == unpack) {
		p.advance[jobKey(id)] = advanceJob{j, image.GetMeta().GetProject()}
		return
	}
	p.plan.Add(jobKey(id), j)
}

// repair verifies and repairs the local copy of an image, and reports the first of consecutive failures.
func (rc *Reconciler) repair(ctx context.Context, image *catalogv1.Image, from []*argonv1.Server) error {
	id, started := image.GetMeta().GetId(), rc.Now()
	err := rc.storage.Repair(ctx, image, from)
	if ctx.Err() != nil {
		return err
	}
	rc.mu.Lock()
	_, reported := rc.nextRepair[id]
	if delete(rc.nextRepair, id); err != nil { // Each attempt reads the whole image, so it gets a tenth of the disk's time.
		rc.nextRepair[id] = started.Add(10 * rc.Now().Sub(started))
	}
	rc.mu.Unlock()
	if err != nil && !reported {
		rc.Emit(ctx, record.ImageEvent(image, argonv1.Severity_SEVERITY_ERROR, "image-damaged",
			"a copy is damaged, and cannot be replaced yet: "+strings.ReplaceAll(err.Error(), "\n", "; ")))
	}
	return err
}

// observeRecord notes whether a local image has a record. It reports whether the record may have been lost
// in a recovery of the catalog instead of being deleted.
func (rc *Reconciler) observeRecord(st *catalog.State, id string) (lost bool) {
	if rc.images[id] && st.Images.Has(id) {
		rc.recorded[id] = true
	}
	return !rc.recorded[id] && record.PredatesRecovery(st.Cluster, id)
}

// imageSources returns the other live servers that have a ready copy of the image.
func (p *Pass) imageSources(image *catalogv1.Image) []*argonv1.Server {
	var from []*argonv1.Server
	for _, c := range image.GetCopies() {
		s := p.plan.State.Servers.Get(c.GetServerId())
		if c.GetReady() && s != nil && c.GetServerId() != p.rc.ServerID && placement.Alive(p.plan.State, c.GetServerId()) {
			from = append(from, s)
		}
	}
	return from
}

func (rc *Reconciler) fetch(ctx context.Context, image *catalogv1.Image, from []*argonv1.Server) error {
	id := image.GetMeta().GetId()
	if err := rc.storage.Fetch(ctx, image, from, rc.reportFetch(ctx, id)); err != nil {
		return fmt.Errorf("fetch image: %w", err)
	}
	rc.mu.Lock()
	rc.images[id] = true
	rc.mu.Unlock()
	return rc.setReady(ctx, id, true)
}

func (rc *Reconciler) fetchToRun(ctx context.Context, image *catalogv1.Image, from []*argonv1.Server) error {
	report, end := rc.trackProgress(image.GetMeta().GetId())
	defer end()
	if err := rc.storage.Fetch(ctx, image, from, func(copied, _ int64) { report(copied) }); err != nil {
		return fmt.Errorf("fetch image: %w", err)
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.images[image.GetMeta().GetId()] = true
	return nil
}

// reportFetch returns a callback that records fetch progress at most once per
// reconcile.ProgressInterval. The progress is shown to users who are waiting for a machine that
// needs the image.
func (rc *Reconciler) reportFetch(ctx context.Context, id string) func(copied, checked int64) {
	last := rc.Now()
	return func(copied, checked int64) {
		if rc.Now().Sub(last) < reconcile.ProgressInterval {
			return
		}
		last = rc.Now()
		_, err := rc.Store.Images.Update(ctx, id, func(i *catalogv1.Image) error {
			c := copyOn(i, rc.ServerID)
			if c == nil || c.GetReady() {
				return reconcile.ErrStale
			}
			c.CopiedBytes, c.CheckedBytes = uint64(copied), uint64(checked)
			return nil
		})
		if err != nil && ctx.Err() == nil {
			rc.Log.Debug("failed to record image fetch progress", "image", id, "err", err)
		}
	}
}

func (rc *Reconciler) setReady(ctx context.Context, id string, ready bool) error {
	_, err := rc.Store.Images.Update(ctx, id, func(i *catalogv1.Image) error {
		c := copyOn(i, rc.ServerID)
		if c == nil || c.GetReady() == ready {
			return reconcile.ErrStale
		}
		c.Ready, c.CopiedBytes, c.CheckedBytes = ready, 0, 0
		return nil
	})
	return reconcile.UpdateError("save the image copy's state in the catalog", err)
}

func (rc *Reconciler) recheckImage(ctx context.Context, id string) error {
	here, err := rc.storage.Has(ctx, id)
	if err != nil {
		return fmt.Errorf("check for local image: %w", err)
	}
	if !here {
		return rc.setReady(ctx, id, false)
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.images[id] = true
	return nil
}

func (rc *Reconciler) deleteImage(ctx context.Context, id string) error {
	err := rc.storage.Remove(ctx, id)
	rc.mu.Lock()
	delete(rc.unpacked, id)
	rc.mu.Unlock()
	if err != nil {
		err = fmt.Errorf("delete image: %w", err)
		// A partly deleted image must be fetched again before its next use.
		if here, checkErr := rc.storage.Has(ctx, id); here || checkErr != nil {
			return errors.Join(err, checkErr)
		}
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	delete(rc.images, id)
	delete(rc.idle, id)
	delete(rc.recorded, id)
	return err
}

// Request records that this server needs a copy of an image. A later pass fetches it.
func (rc *Reconciler) Request(ctx context.Context, imageID string) error {
	_, err := rc.Store.Images.Update(ctx, imageID, func(i *catalogv1.Image) error {
		if copyOn(i, rc.ServerID) != nil {
			return reconcile.ErrStale
		}
		i.Copies = append(i.Copies, &argonv1.ImageCopy{ServerId: rc.ServerID})
		return nil
	})
	return reconcile.UpdateError("request a copy of the image for this server", err)
}
