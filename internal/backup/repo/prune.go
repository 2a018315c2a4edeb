package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// Pruning takes no lock. It upholds B2 with these steps:
//
//  1. Find the chunks that no backup uses, and publish the list. Backups that start later do not use
//     the listed copies.
//  2. Wait for the sessions that were open after the list was published.
//  3. Read the backups that have appeared meanwhile, and spare their chunks.
//  4. Delete the other listed copies, and then the list.

const (
	sessionPollInterval = 2 * time.Second
	// pruneTimeout bounds a prune, so that the list of a crashed one can be deleted after leftoverAge.
	pruneTimeout = 24 * time.Hour
	leftoverAge  = 7 * pruneTimeout
)

// The reserve is an object that only occupies space, so that a full target can still be pruned.
const (
	reserveName = "reserve"
	reserveSize = 1 << 20
)

// reserve creates the reserve if it is missing and the target has space for it.
func (r *Repository) reserve(ctx context.Context) {
	if _, err := r.backend.Stat(ctx, reserveName); errors.Is(err, fs.ErrNotExist) {
		_ = r.backend.Put(ctx, reserveName, r.sealed(reserveName, make([]byte, reserveSize)))
	}
}

// PruneOptions configures Prune.
type PruneOptions struct {
	// Remove lists the IDs of backups to remove first.
	Remove []string
	// DryRun only counts the unused chunks.
	DryRun bool
	// Wait is how long to wait for running backups and restores.
	Wait time.Duration
	// JobEnded, if not nil, reports whether the job that opened a session is known to have ended. Such a session stays
	// open until it expires, so Prune leaves the unused chunks to a later prune instead of waiting.
	JobEnded func(sessionID string) bool
	// InventoryGrace is how old the inventory must be before chunks that predate it are deleted.
	InventoryGrace time.Duration
	// Progress, if not nil, receives the current phase and its progress in bytes. It must be safe for
	// concurrent use.
	Progress func(phase string, done, total int64)
}

// PruneResult describes the outcome of Prune.
type PruneResult struct {
	FreedBytes, StoredBytes int64
	// DeferredBytes is the size of the unused chunks that were kept because of open sessions or, if
	// NewInventory is set, because the inventory was created too recently.
	DeferredBytes int64
	NewInventory  bool
}

// Prune removes backups and deletes the chunks that no backup uses. It deletes no chunk while any
// backup's manifest or index is missing or unreadable.
func (r *Repository) Prune(ctx context.Context, o PruneOptions) (PruneResult, error) {
	ctx, cancel := context.WithTimeout(ctx, pruneTimeout)
	defer cancel()
	if o.Progress == nil {
		o.Progress = func(string, int64, int64) {}
	}
	p := &pruner{Repository: r, options: o, scanned: map[string]bool{}, pages: map[chunkID]bool{}}
	if err := r.checkKey(ctx); err != nil {
		return p.result, err
	}
	for _, id := range o.Remove {
		if o.DryRun {
			p.scanned[id] = true
		} else if err := r.Remove(ctx, id); err != nil {
			return p.result, err
		}
	}
	err := p.run(ctx)
	return p.result, err
}

// pruner holds the state of one prune.
type pruner struct {
	*Repository
	options PruneOptions
	result  PruneResult
	// used holds the chunks of the scanned backups. pages holds their index pages, each of which is
	// read only once.
	used    tagSet
	scanned map[string]bool
	pages   map[chunkID]bool
	// oldestUnused is the earliest modification time of an unused chunk.
	oldestUnused time.Time
}

func (p *pruner) run(ctx context.Context) error {
	p.options.Progress("scanning", 0, 0)
	unused, size, err := p.findUnused(ctx)
	if p.options.DryRun {
		p.result.FreedBytes, p.result.StoredBytes = size, p.result.StoredBytes-size
	}
	if err != nil || p.options.DryRun {
		return err
	}
	created, err := p.completeInventory(ctx)
	if err != nil {
		return err
	}
	list, err := p.publish(ctx, &unused)
	if err != nil {
		return fmt.Errorf("publish the list of unused chunks: %w", err)
	}
	p.result.NewInventory = len(unused) > 0 && p.inventoryIsNew(created, list.Modified)
	idle, err := p.awaitSessions(ctx, list.Modified, len(unused) > 0 && !p.result.NewInventory)
	if idle {
		err = p.mark(ctx)
	} else {
		p.result.DeferredBytes = size
	}
	if idle && err == nil {
		// After a failure, the list stays, because a deletion may still be on its way to the target.
		if err := p.sweep(ctx, unused, size); err != nil {
			return fmt.Errorf("delete unused chunks: %w", err)
		}
	}
	cleanup, cancel := cleanupContext(ctx)
	defer cancel()
	if err := cmp.Or(err, p.backend.Delete(cleanup, list.Name)); err != nil {
		return err
	}
	return p.deleteLeftovers(ctx, list.Modified)
}

// publish stores the list of unused chunks. On a full target, it gives up the reserve and shortens
// the list to fit.
func (p *pruner) publish(ctx context.Context, unused *tagSet) (backend.Object, error) {
	name, err := p.storeTags(ctx, pruningDir, *unused)
	if errors.Is(err, backend.ErrFull) && p.backend.Delete(ctx, reserveName) == nil {
		*unused = (*unused)[:min(len(*unused), reserveSize/16)]
		name, err = p.storeTags(ctx, pruningDir, *unused)
	}
	if err != nil {
		return backend.Object{}, err
	}
	return p.backend.Stat(ctx, name)
}

// findUnused returns up to maxTags unused copies, and their size.
func (p *pruner) findUnused(ctx context.Context) (unused tagSet, size int64, err error) {
	if err := p.mark(ctx); err != nil {
		return nil, 0, err
	}
	err = p.backend.List(ctx, chunksDir, func(o backend.Object) error {
		p.result.StoredBytes += o.Size
		if c, ok := parseCopy(o.Name); ok && !p.used.hasAnyCopy(c.id) && len(unused) < maxTags {
			if len(unused) == 0 || o.Modified.Before(p.oldestUnused) {
				p.oldestUnused = o.Modified
			}
			unused, size = append(unused, c.tag()), size+o.Size
		}
		return nil
	})
	return newTagSet(unused), size, err
}

// mark adds the chunks of all backups that have not been scanned yet to the used set.
func (p *pruner) mark(ctx context.Context) error {
	ids, err := p.backupIDs(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if p.scanned[id] {
			continue
		}
		switch err := p.markBackup(ctx, id); {
		case err == nil:
			p.scanned[id] = true
		case p.removed(ctx, id):
		case errors.Is(err, ErrDamaged):
			return fmt.Errorf("no chunk can be deleted until backup %s is repaired or removed: %w", id, err)
		default:
			return err
		}
	}
	p.used = newTagSet(p.used)
	return nil
}

func (p *pruner) markBackup(ctx context.Context, id string) error {
	b, err := p.Get(ctx, id)
	if err != nil {
		return err
	}
	for _, ref := range blobsOf(b) {
		blob, err := p.OpenBlob(ctx, ref)
		if err != nil {
			return err
		}
		p.markNode(ref.GetRoot())
		p.markNode(blob.root)
		for i := range blob.root.len() {
			if id := blob.root.at(i); !id.isZero() && !p.pages[id] {
				page, err := blob.page(ctx, int64(i)*pageSpan)
				if err != nil {
					return err
				}
				p.markNode(page.all)
				p.pages[id] = true
			}
		}
	}
	return nil
}

func (p *pruner) markNode(n node) {
	if len(p.used)+n.len() > cap(p.used) { // Drop the duplicates before growing.
		p.used = newTagSet(p.used)
		p.used = slices.Grow(p.used, len(p.used)+n.len())
	}
	for i := range n.len() {
		p.used = append(p.used, n.at(i).tag())
	}
}

// awaitSessions reports whether all sessions that are open now have ended in time. now is the time on
// the target's clock. If wait is false, it only cleans up ended sessions.
func (p *pruner) awaitSessions(ctx context.Context, now time.Time, wait bool) (idle bool, err error) {
	open, revoked, err := p.openSessions(ctx, now)
	if err != nil || revoked || !wait {
		// A revoked backup may have just passed its last check. The next prune will see its manifest.
		return false, err
	}
	for start := time.Now(); len(open) > 0 && time.Since(start) < p.options.Wait; {
		p.options.Progress("waiting for running backups and restores", 0, 0)
		ended := p.endedAmong(open) // This precedes the listing, because a job closes its session before it ends.
		if err := backoff.Sleep(ctx, sessionPollInterval); err != nil {
			return false, err
		}
		still, revoked, err := p.openSessions(ctx, now.Add(time.Since(start)))
		if err != nil || revoked {
			return false, err
		}
		for id := range open {
			switch silence, ok := still[id]; {
			case !ok:
				delete(open, id)
			case ended[id], silence > 2*heartbeatInterval:
				return false, nil // Nobody will close this session soon.
			}
		}
	}
	return len(open) == 0, nil
}

func (p *pruner) endedAmong(sessions map[string]time.Duration) map[string]bool {
	ended := map[string]bool{}
	for id := range sessions {
		ended[id] = p.options.JobEnded != nil && p.options.JobEnded(id)
	}
	return ended
}

// openSessions returns the age of each open session's last heartbeat, by ID. It deletes the markers of finished
// backups, and reports whether it has revoked an expired session.
func (p *pruner) openSessions(ctx context.Context, now time.Time) (open map[string]time.Duration, revoked bool, err error) {
	sessions, err := p.sessions(ctx)
	if err != nil {
		return nil, false, err
	}
	open = map[string]time.Duration{}
	for id, markers := range sessions {
		last := slices.MaxFunc(markers, func(a, b backend.Object) int { return a.Modified.Compare(b.Modified) })
		silence := now.Sub(last.Modified)
		_, err := p.backend.Stat(ctx, manifestName(id))
		switch {
		case err == nil, slices.Contains(p.options.Remove, id):
		case !errors.Is(err, fs.ErrNotExist):
			return nil, false, err
		case silence < SessionTimeout:
			open[id] = silence
			continue
		default:
			revoked = true
		}
		if err := p.deleteAll(ctx, markers); err != nil {
			return nil, false, err
		}
	}
	return open, revoked, nil
}

// sweep deletes the published copies that are still unused.
func (p *pruner) sweep(ctx context.Context, published tagSet, size int64) error {
	g, running := panics.WithContext(ctx)
	g.SetLimit(concurrency)
	var freed atomic.Int64
	err := p.backend.List(running, chunksDir, func(o backend.Object) error {
		if c, ok := parseCopy(o.Name); ok && published.has(c) && !p.used.hasAnyCopy(c.id) {
			g.Go(func() error {
				p.options.Progress("deleting", freed.Add(o.Size), size)
				return p.backend.Delete(running, o.Name)
			})
		}
		return running.Err()
	})
	if err := cmp.Or(g.Wait(), err); err != nil {
		return err
	}
	p.result.FreedBytes = freed.Load()
	p.result.StoredBytes -= freed.Load()
	return nil
}

// deleteLeftovers deletes the old objects of crashed uploads and prunes, and restores the reserve.
func (p *pruner) deleteLeftovers(ctx context.Context, now time.Time) error {
	for _, dir := range []string{backend.TempDir, pruningDir} {
		objects, err := p.objects(ctx, dir)
		if err == nil {
			err = p.deleteAll(ctx, slices.DeleteFunc(objects, func(o backend.Object) bool { return now.Sub(o.Modified) < leftoverAge }))
		}
		if err != nil {
			return err
		}
	}
	p.reserve(ctx)
	return p.trimInventory(ctx, now)
}
