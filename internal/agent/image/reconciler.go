package image

import (
	"context"
	"fmt"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/host/pace"
)

// Storage stores this server's copies of images.
type Storage interface {
	// List returns the IDs of the complete local images, excluding images that are being imported
	// and have no record yet.
	List(ctx context.Context) ([]string, error)
	// Has reports whether a complete copy of an image is stored locally, even if its import is
	// still in progress.
	Has(ctx context.Context, imageID string) (bool, error)
	// Fetch copies an image from one of the given servers. It stores either a complete copy with
	// the correct checksum or nothing. It calls progress frequently, first with the bytes copied
	// and then with the bytes verified.
	Fetch(ctx context.Context, image *catalogv1.Image, from []*argonv1.Server, progress func(copied, checked int64)) error
	// Suspect reports whether the local copy of an image may be damaged. It does not block.
	Suspect(imageID string) bool
	// Repair verifies the local copy of an image. If it is damaged, Repair replaces it with that of another server.
	Repair(ctx context.Context, image *catalogv1.Image, from []*argonv1.Server) error
	// Remove deletes an image. It returns nil if the image does not exist.
	Remove(ctx context.Context, imageID string) error
	// Unpack unpacks a local container image, unless it is unpacked. It calls progress frequently, with the bytes unpacked.
	Unpack(ctx context.Context, imageID string, progress func(int64)) error
	// RemoveTree deletes the unpacked files of a container image, if there are any.
	RemoveTree(ctx context.Context, imageID string) error
}

// Reconciler manages this server's copies of images. Its methods are safe for concurrent use.
type Reconciler struct {
	reconcile.Env
	storage Storage
	// unpacking paces the unpack jobs of each project.
	unpacking pace.Callers

	mu sync.Mutex
	// images holds the IDs of the images that are completely stored on this server.
	images map[string]bool
	// unpacked holds the IDs of the local container images that are known to be unpacked.
	unpacked map[string]bool
	// progress holds the bytes that each running fetch or unpack has processed, as of its latest report.
	progress map[string]int64
	idle     idleTrees
	// recorded holds the IDs of the local images whose records this Reconciler has seen.
	recorded map[string]bool
	// nextRepair holds the time of the next attempt for each image whose last repair has failed.
	nextRepair map[string]time.Time
}

// New returns a Reconciler. Call Scan before the first pass.
func New(env reconcile.Env, storage Storage) *Reconciler {
	return &Reconciler{
		Env: env, storage: storage, images: map[string]bool{}, idle: idleTrees{}, recorded: map[string]bool{},
		nextRepair: map[string]time.Time{}, unpacked: map[string]bool{}, progress: map[string]int64{},
		unpacking: pace.Callers{Limit: maxUnpacks},
	}
}

// Scan discovers the images that are already stored. It replaces the result of an earlier Scan.
func (rc *Reconciler) Scan(ctx context.Context) error {
	ids, err := rc.storage.List(ctx)
	if err != nil {
		return fmt.Errorf("list images: %w", err)
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	clear(rc.images)
	clear(rc.unpacked)
	for _, id := range ids {
		rc.images[id] = true
	}
	return nil
}

// Pass is the Reconciler's part of one reconcile pass of the agent. It holds the Reconciler's lock
// from BeginPass to End.
type Pass struct {
	rc   *Reconciler
	plan *reconcile.Plan
	// advance holds the jobs that prepare images in advance, by key.
	advance map[string]advanceJob
}

// BeginPass locks the Reconciler until End. See package agent for the lock order.
func (rc *Reconciler) BeginPass(plan *reconcile.Plan) *Pass {
	rc.mu.Lock()
	return &Pass{rc: rc, plan: plan, advance: map[string]advanceJob{}}
}

// End unlocks the Reconciler.
func (p *Pass) End() { p.rc.mu.Unlock() }

// Has reports whether an image is completely stored on this server, and can be used now.
func (p *Pass) Has(imageID string) bool {
	job := p.plan.Running(jobKey(imageID))
	deleting := job != nil && (job.Step == removeTree.String() || job.Step == deleteImage.String())
	return p.rc.images[imageID] && !deleting
}

// Fetchable reports whether another live server has a complete copy of an image.
func (p *Pass) Fetchable(image *catalogv1.Image) bool { return len(p.imageSources(image)) > 0 }
