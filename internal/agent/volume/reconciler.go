package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/agent/reconcile"
	device "github.com/argon-cluster/argon/internal/volume"
)

const (
	// detachTimeout is how long a detach may take to flush a volume to all replicas. After that,
	// the attachment is abandoned and the volume is not marked clean.
	detachTimeout = 30 * time.Second
	// shutdownTimeout replaces detachTimeout when the daemon is shutting down.
	shutdownTimeout = 5 * time.Second
	// yieldTime is how long this server waits before it reattaches a volume for background work,
	// such as a scrub, after releasing the volume to another server. The delay gives the other
	// server time to attach it.
	yieldTime = 10 * time.Second
)

// Reconciler manages this server's volume attachments. Its methods are safe for concurrent use.
type Reconciler struct {
	reconcile.Env
	jobs   *reconcile.Runner
	driver Driver

	// mu guards volumes and the fields of its entries.
	mu      sync.Mutex
	volumes map[string]*volume // by volume ID
}

// New returns a Reconciler with no attachments.
func New(env reconcile.Env, jobs *reconcile.Runner, driver Driver) *Reconciler {
	return &Reconciler{Env: env, jobs: jobs, driver: driver, volumes: map[string]*volume{}}
}

// Promise returns nil if no other server can become the volume's primary until d after the call
// began; see device.Promiser. It fails unless the volume is attached on this server for a machine.
// The error matches errors.ErrUnsupported if the volume's store cannot promise. The caller must not
// hold a Pass.
func (rc *Reconciler) Promise(ctx context.Context, volumeID string, d time.Duration) error {
	attachment := rc.machineAttachment(volumeID)
	if attachment == nil {
		return fmt.Errorf("volume %s is not attached for a machine on this server", volumeID)
	}
	promiser, ok := attachment.Device().(device.Promiser)
	if !ok {
		return fmt.Errorf("request promises for volume %s: %w", volumeID, errors.ErrUnsupported)
	}
	return promiser.Promise(ctx, d)
}

// machineAttachment returns a volume's attachment if a machine on this server uses it, and nil
// otherwise.
func (rc *Reconciler) machineAttachment(volumeID string) Attachment {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if v := rc.volumes[volumeID]; v != nil && v.attached.use == forMachine {
		return v.attachment
	}
	return nil
}

// Guests describes the guests on this server during a pass. Both maps are keyed by machine ID.
type Guests struct {
	// Current has an entry for each machine with a guest on this server. The value reports whether
	// all of the machine's guests have the epoch of its current assignment. Whatever the value, the
	// machine's volumes stay attached for as long as the entry exists.
	Current map[string]bool
	// HandingOver holds the machines whose guest is paused for the last step of a live migration.
	// Their volumes are detached although the guest still exists.
	HandingOver map[string]bool
}

// Pass holds the Reconciler's state for one of the agent's reconcile passes. It holds the
// Reconciler's lock from BeginPass to End.
type Pass struct {
	rc   *Reconciler
	plan *reconcile.Plan
	// gateways counts the volumes in Ceph that are attached or being attached for maintenance, by project.
	gateways map[string]int
}

// BeginPass locks the Reconciler until End. See package agent for the lock order.
func (rc *Reconciler) BeginPass(plan *reconcile.Plan) *Pass {
	rc.mu.Lock()
	return &Pass{rc: rc, plan: plan}
}

// End unlocks the Reconciler.
func (p *Pass) End() { p.rc.mu.Unlock() }
