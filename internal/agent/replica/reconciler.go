package replica

import (
	"context"
	"fmt"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	device "github.com/argon-cluster/argon/internal/volume"
)

// Storage holds this server's replicas, whichever storage backend they use. The methods that have
// no comment here are documented in volume.Store and volume.Layered.
type Storage interface {
	List() map[string][]uint32
	Create(spec device.ReplicaSpec) (device.CreateResult, error)
	Remove(volumeID string, replicaID uint32) error
	// Disk returns the name of the disk that holds a replica.
	Disk(volumeID string, replicaID uint32) string
	// MarkLeftover records a replica for later deletion, without accessing the replica's disk.
	// Leftovers lists the replicas recorded this way, and RemoveLeftover deletes one.
	MarkLeftover(Leftover) error
	Leftovers() ([]Leftover, error)
	RemoveLeftover(Leftover) error
	device.Layered
}

// Leftover is a replica that will be deleted when its disk becomes usable again.
type Leftover struct {
	VolumeID  string
	ReplicaID uint32
	Disk      string
}

// Space measures and manages this server's disks.
type Space interface {
	// Measure lists replicas in the same order each time.
	Measure() (*argonv1.Usage, error)
	// Disks returns the replica disks and their health. It does not block, and the caller owns the
	// result.
	Disks() []*argonv1.Disk
	// Retire stops using a disk that was added to the server. An unknown disk is not an error. The key
	// of an encrypted disk is destroyed unless the disk holds replicas.
	Retire(name string, holdsReplicas bool) error
}

const (
	// minThrottlePause and maxThrottlePause bound the pause after each step of a long disk
	// operation.
	minThrottlePause = time.Millisecond
	maxThrottlePause = time.Second
	// throttleTurn is how long a flattening or a compaction may keep the others waiting.
	throttleTurn = time.Minute
)

// ImageRequester requests images that new replicas are based on.
type ImageRequester interface {
	// Request records that this server needs a copy of the image.
	Request(ctx context.Context, imageID string) error
}

// ImageStates describes this server's images during a pass.
type ImageStates interface {
	// Has reports whether an image is completely stored on this server.
	Has(imageID string) bool
	// Fetchable reports whether another live server has a complete copy of an image.
	Fetchable(image *catalogv1.Image) bool
}

// Reconciler manages this server's replicas and disks. Its methods are safe for concurrent use.
type Reconciler struct {
	reconcile.Env
	storage Storage
	space   Space
	images  ImageRequester
	// throttleSem is a semaphore that admits one flattening or compaction at a time.
	throttleSem chan struct{}

	// mu guards the fields below.
	mu       sync.Mutex
	replicas map[string][]uint32 // by volume ID
	disk     diskUse
}

// New returns a Reconciler. Call Scan before the first pass.
func New(env reconcile.Env, storage Storage, space Space, images ImageRequester) *Reconciler {
	return &Reconciler{
		Env: env, storage: storage, space: space, images: images,
		throttleSem: make(chan struct{}, 1),
		replicas:    map[string][]uint32{},
		disk:        diskUse{leftovers: map[Leftover]bool{}, unrecorded: map[string]int{}},
	}
}

// Scan discovers the replicas that are already stored, and those that await deletion.
func (rc *Reconciler) Scan() error {
	replicas := rc.storage.List()
	leftovers, err := rc.storage.Leftovers()
	if err != nil {
		return fmt.Errorf("list leftover replicas: %w", err)
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if replicas != nil {
		rc.replicas = replicas
	}
	for _, l := range leftovers {
		rc.disk.leftovers[l] = true
	}
	return nil
}

// Pass holds the Reconciler's state for one of the agent's reconcile passes. It holds the
// Reconciler's lock from BeginPass to End.
type Pass struct {
	rc     *Reconciler
	plan   *reconcile.Plan
	images ImageStates
	// own is a server record that holds this server's disks, as planDisk observed them.
	own *argonv1.Server
}

// BeginPass locks the Reconciler until End. See package agent for the lock order.
func (rc *Reconciler) BeginPass(plan *reconcile.Plan) *Pass {
	rc.mu.Lock()
	return &Pass{rc: rc, plan: plan}
}

// End unlocks the Reconciler.
func (p *Pass) End() { p.rc.mu.Unlock() }

// Plan adds the next job for each disk and replica.
func (p *Pass) Plan(images ImageStates) {
	p.images = images
	p.planDisk()
	p.planReplicas()
	p.planMaintenance()
	p.planUsage()
}
