package replica

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file implements promises (rule I10, docs/decisions/0080). A promise obliges a replica to
// reject the seals of all servers but one until a deadline. Making a promise takes none of the locks
// that I/O takes, and does not touch the replica's disk.

// PromiseOptions configures the promises of a Store's replicas.
type PromiseOptions struct {
	// Dir is a directory in FS with one file per promise. The files must survive a restart of this
	// process, but not a reboot. All stores of a server can share the directory.
	FS  layer.FS
	Dir string
	// Now returns the time since the host booted.
	Now func() time.Duration
	// Limit returns the longest duration that a replica promises.
	Limit func() time.Duration
}

// PromisedError rejects a seal because the replica has an unexpired promise to another server.
type PromisedError struct{ Remaining time.Duration }

func (e *PromisedError) Error() string {
	return fmt.Sprintf("replica is promised to another server for %v", e.Remaining)
}

// primary identifies the sender of a seal.
type primary struct {
	epoch    uint64
	serverID string
}

// promise is the content of a promise file.
type promise struct {
	BootID   string        `json:"boot_id"`
	ServerID string        `json:"server_id"`
	Until    time.Duration `json:"until_ns"`
}

// promiseFileSize is the size to which a promise file is padded, so that one write replaces the
// whole content.
const promiseFileSize = 256

// promises is the promise state of one replica. It is safe for concurrent use.
type promises struct {
	opts   *PromiseOptions // nil if the replica makes no promises
	hooks  Hooks
	bootID string
	file   string
	// saving is a semaphore that orders the writes to the file.
	saving chan struct{}

	// The replica may have forgotten a promise that it made before the time forgottenAt, in an epoch
	// up to forgottenEpoch. That time is the host's boot, unless the file was unreadable.
	forgottenAt    time.Duration
	forgottenEpoch uint64

	mu sync.Mutex // never held during I/O
	// sealedBy is the sender of the last successful seal, and newest is the sender of the highest
	// seal that was requested. They differ while a seal is waiting.
	sealedBy, newest primary
	made             promise
}

// loadPromises returns the promise state of a replica that is being opened.
func loadPromises(o Options, sb layer.Superblock) *promises {
	p := &promises{opts: o.Promises, hooks: o.Hooks, bootID: o.BootID, saving: make(chan struct{}, 1)}
	if p.opts == nil {
		return p
	}
	p.file = path.Join(p.opts.Dir, fmt.Sprintf("%s.%d.promise", sb.VolumeID, sb.ReplicaID))
	if o.Hooks.ForgetPromise {
		return p
	}
	p.forgottenEpoch = sb.SealedEpoch
	made, err := p.read()
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		o.Log.Warn("failed to read replica promise; delaying new primaries", "path", p.file, "err", err)
		p.forgottenAt = p.opts.Now()
	case made.BootID == o.BootID:
		p.made = made
	}
	return p
}

func (p *promises) read() (made promise, err error) {
	f, err := p.opts.FS.Open(p.file, false)
	if err != nil {
		return made, err
	}
	b := make([]byte, promiseFileSize)
	_, err = f.ReadAt(b, 0)
	if err = errors.Join(err, f.Close()); err != nil {
		return made, err
	}
	err = json.Unmarshal(b, &made)
	return made, err
}

func (p *promises) write(made promise) error {
	b, err := json.Marshal(made)
	if err != nil {
		return err
	}
	f, err := p.opts.FS.Open(p.file, true)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(fmt.Appendf(nil, "%-*s\n", promiseFileSize-1, b), 0)
	return errors.Join(err, f.Close())
}

// remove deletes the promise file of a replica that is being deleted.
func (p *promises) remove() error {
	if p.opts == nil {
		return nil
	}
	return p.opts.FS.RemoveAll(p.file)
}

// announce records that a seal has been requested, which stops further promises to earlier
// primaries. That holds even if the sender gives up, so that the promise cannot be renewed between
// two attempts. announce returns a *PromisedError if the seal must wait.
func (p *promises) announce(by primary) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if by.epoch < p.sealedBy.epoch {
		return nil // Seal rejects the epoch, so there is nothing to wait for.
	}
	if by.epoch >= p.newest.epoch {
		p.newest = by
	}
	return p.check(by)
}

// admit makes the sender of a seal the primary that can get promises, and returns the remaining
// time of the current promise. It checks again for a promise, because two servers can use the same
// epoch after a catalog restore, and announce does not order those.
func (p *promises) admit(by primary) (remaining time.Duration, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.check(by); err != nil {
		return 0, err
	}
	p.sealedBy = by
	if p.opts == nil {
		return 0, nil
	}
	return max(0, p.made.Until-p.opts.Now()), nil
}

// check returns a *PromisedError if a promise forbids the seal. The caller holds p.mu.
func (p *promises) check(by primary) error {
	if p.opts == nil || p.hooks.IgnorePromise {
		return nil
	}
	var until time.Duration
	if by.serverID != p.made.ServerID {
		until = p.made.Until
	}
	if p.forgottenEpoch != 0 && by.epoch > p.forgottenEpoch {
		until = max(until, p.forgottenAt+p.opts.Limit())
	}
	if remaining := until - p.opts.Now(); remaining > 0 {
		return &PromisedError{Remaining: remaining}
	}
	return nil
}

// extend makes a promise in memory and returns it.
func (p *promises) extend(to primary, d time.Duration) (promise, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch limit := p.opts.Limit(); {
	case d <= 0 || d > limit:
		return promise{}, fmt.Errorf("invalid promise duration %v (want at most %v): %w", d, limit, ErrDenied)
	case p.newest.epoch > to.epoch:
		return promise{}, &wire.SealedError{Epoch: p.newest.epoch}
	case p.sealedBy != to || p.newest != to:
		return promise{}, fmt.Errorf("server %s is not the replica's primary in epoch %d: %w", to.serverID, to.epoch, ErrDenied)
	}
	p.made = promise{BootID: p.bootID, ServerID: to.serverID, Until: max(p.made.Until, p.opts.Now()+d)}
	return p.made, nil
}

// Promise obliges the replica to reject the seals of all other servers for the duration d. It fails
// unless the server has sealed the replica in the epoch and no newer seal has been requested since.
// Nothing releases a promise early. ctx bounds only the wait for a concurrent call.
func (r *Replica) Promise(ctx context.Context, epoch uint64, serverID string, d time.Duration) error {
	p := r.promises
	if p.opts == nil {
		return fmt.Errorf("make promise: %w", errors.ErrUnsupported)
	}
	select {
	case p.saving <- struct{}{}:
		defer func() { <-p.saving }()
	case <-ctx.Done():
		return fmt.Errorf("wait for the previous promise to be saved: %w", ctx.Err())
	}
	made, err := p.extend(primary{epoch, serverID}, d)
	if err != nil {
		return err
	}
	if err := p.write(made); err != nil {
		return fmt.Errorf("save promise: %w", err)
	}
	return nil
}

// AwaitSeal is like Seal, but waits for a promise to another server to expire. If ctx is done first,
// it returns the *PromisedError. ctx does not interrupt a wait for the disk.
func (r *Replica) AwaitSeal(ctx context.Context, epoch uint64, serverID string) (*Session, wire.Info, error) {
	for {
		session, info, err := r.Seal(epoch, serverID)
		var promised *PromisedError
		if !errors.As(err, &promised) || backoff.Sleep(ctx, promised.Remaining) != nil {
			return session, info, err
		}
	}
}
