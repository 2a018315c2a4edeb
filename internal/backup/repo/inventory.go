package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/backup/backend"
)

// The inventory distinguishes a removed backup from a missing manifest (B3). It consists of empty
// objects: an entry for each backup, and a tombstone for each recently removed backup.
const (
	inventoryDir    = "inventory"
	tombstoneSuffix = ".removed"
	// inventoryMarker distinguishes an empty inventory from a missing one.
	inventoryMarker = inventoryDir + "/complete"
)

func entryName(id string) string { return inventoryDir + "/" + id }

func tombstoneName(id string) string { return entryName(id) + tombstoneSuffix }

// inventory holds the modification time of each object in the inventory, by name.
type inventory map[string]time.Time

func (r *Repository) readInventory(ctx context.Context) (inventory, error) {
	objects, err := r.objects(ctx, inventoryDir)
	in := inventory{}
	for _, o := range objects {
		in[o.Name] = o.Modified
	}
	return in, err
}

func (in inventory) has(name string) bool {
	_, ok := in[name]
	return ok
}

// expected returns the IDs of the backups that have an entry and no tombstone.
func (in inventory) expected() (ids []string) {
	for name := range in {
		if id := strings.TrimPrefix(name, inventoryDir+"/"); ValidID(id) && !in.has(tombstoneName(id)) {
			ids = append(ids, id)
		}
	}
	return ids
}

// missingManifestError returns fs.ErrNotExist if a backup without a manifest was removed or never
// existed, and ErrDamaged if the backup should exist.
func (r *Repository) missingManifestError(ctx context.Context, id string) error {
	if _, err := r.backend.Stat(ctx, entryName(id)); err != nil {
		return err
	}
	_, err := r.backend.Stat(ctx, tombstoneName(id))
	if errors.Is(err, fs.ErrNotExist) {
		return damagedf("the manifest is missing")
	}
	return cmp.Or(err, fs.ErrNotExist)
}

// recordRemoval writes a backup's tombstone. On a full target, it deletes the backup's entry instead.
func (r *Repository) recordRemoval(ctx context.Context, id string) error {
	err := r.backend.Put(ctx, tombstoneName(id), nil)
	if errors.Is(err, backend.ErrFull) {
		err = r.backend.Delete(ctx, entryName(id))
		_ = r.backend.Put(ctx, tombstoneName(id), nil) // It may fit in the entry's place.
	}
	return err
}

// completeInventory adds the missing entries of the scanned backups. It returns the time at which the
// inventory was created, or the zero time if it has only now created the inventory.
func (p *pruner) completeInventory(ctx context.Context) (created time.Time, _ error) {
	in, err := p.readInventory(ctx)
	if err != nil {
		return time.Time{}, err
	}
	for id := range p.scanned {
		if in.has(entryName(id)) {
			continue
		}
		if err := p.backend.Put(ctx, entryName(id), nil); err != nil && !errors.Is(err, backend.ErrFull) {
			return time.Time{}, fmt.Errorf("add backup %s to the inventory: %w", id, err)
		}
	}
	if in.has(inventoryMarker) {
		return in[inventoryMarker], nil
	}
	if len(p.scanned)+len(in) == 0 && p.result.StoredBytes > 0 {
		return time.Time{}, damagedf("the repository has chunks, but neither manifests nor an inventory")
	}
	if err := p.backend.Put(ctx, inventoryMarker, nil); err != nil {
		return time.Time{}, fmt.Errorf("create the inventory: %w", err)
	}
	return time.Time{}, nil
}

// inventoryIsNew reports whether the unused chunks must be kept for now, because they may belong to manifests
// that were already missing when the inventory was created. Both times are on the target's clock.
func (p *pruner) inventoryIsNew(created, now time.Time) bool {
	return created.IsZero() || p.oldestUnused.Before(created) && max(now.Sub(created), 0) < p.options.InventoryGrace
}

// trimInventory deletes the entries and tombstones of the backups that were removed long ago.
func (p *pruner) trimInventory(ctx context.Context, now time.Time) error {
	in, err := p.readInventory(ctx)
	if err != nil {
		return err
	}
	for name, modified := range in {
		entry, isTombstone := strings.CutSuffix(name, tombstoneSuffix)
		if !isTombstone || now.Sub(modified) < leftoverAge {
			continue
		}
		for _, object := range []string{entry, name} { // An entry must not outlive its tombstone.
			if err := p.backend.Delete(ctx, object); err != nil {
				return fmt.Errorf("trim the inventory: %w", err)
			}
		}
	}
	return nil
}

// RemovalMemory is how long a repository is sure to remember that a backup was removed.
const RemovalMemory = leftoverAge - pruneTimeout

// Expect restores the missing inventory entries of backups that were not removed. A backup that has vanished without a
// trace, as in a rollback of the target, then counts as damaged. The backups must be younger than RemovalMemory.
func (r *Repository) Expect(ctx context.Context, ids []string) error {
	in, err := r.readInventory(ctx)
	for _, id := range ids {
		if err == nil && !in.has(entryName(id)) && !in.has(tombstoneName(id)) {
			err = r.backend.Put(ctx, entryName(id), nil)
		}
	}
	return err
}
