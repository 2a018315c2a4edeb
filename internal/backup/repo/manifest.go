package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	maxManifestSize   = 1 << 20
	maxDefinitionSize = 128 << 20
)

// ValidID reports whether id has the form of a backup's ID.
func ValidID(id string) bool {
	_, err := ulid.ParseStrict(id)
	return err == nil && id == strings.ToLower(id)
}

func manifestName(id string) string { return backupsDir + "/" + id }

// blobsOf returns every blob that a backup needs.
func blobsOf(b *argonv1.Backup) []*argonv1.BackupBlob {
	blobs := []*argonv1.BackupBlob{b.GetDefinition()}
	for _, item := range b.GetItems() {
		blobs = append(blobs, item.GetBlob())
	}
	return blobs
}

// Get downloads a backup's manifest. It returns fs.ErrNotExist if there is no such backup. The caller
// must not modify the result.
func (r *Repository) Get(ctx context.Context, id string) (*argonv1.Backup, error) {
	if !ValidID(id) {
		return nil, fmt.Errorf("backup %.40q: %w", id, fs.ErrNotExist)
	}
	b := &argonv1.Backup{}
	data, err := r.load(ctx, manifestName(id), maxManifestSize, nil)
	if errors.Is(err, fs.ErrNotExist) {
		err = r.missingManifestError(ctx, id)
	}
	if err == nil && (proto.Unmarshal(data, b) != nil || b.GetId() != id) {
		err = damagedf("invalid manifest")
	}
	for _, blob := range blobsOf(b) {
		err = cmp.Or(err, checkBlob(blob))
	}
	if err != nil {
		r.manifests.Delete(id)
		return nil, fmt.Errorf("read backup %s: %w", id, err)
	}
	r.manifests.Store(id, b)
	return b, nil
}

// List returns all backups in the order of their times, and the IDs of those whose manifests are
// damaged or missing. The caller must not modify the manifests.
func (r *Repository) List(ctx context.Context) (backups []*argonv1.Backup, unreadable []string, err error) {
	ids, err := r.backupIDs(ctx)
	if err != nil {
		return nil, nil, err
	}
	var mu sync.Mutex
	err = parallel(ctx, len(ids), func(ctx context.Context, i int) (err error) {
		b, cached := r.manifests.Load(ids[i])
		if !cached {
			b, err = r.Get(ctx, ids[i])
		}
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err == nil:
			backups = append(backups, b.(*argonv1.Backup))
		case errors.Is(err, ErrDamaged):
			unreadable = append(unreadable, ids[i])
		case !errors.Is(err, fs.ErrNotExist):
			return err
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	slices.Sort(unreadable)
	slices.SortFunc(backups, func(a, b *argonv1.Backup) int {
		return cmp.Or(a.GetTime().AsTime().Compare(b.GetTime().AsTime()), cmp.Compare(a.GetId(), b.GetId()))
	})
	return backups, unreadable, nil
}

// backupIDs returns the sorted IDs of all backups, including those whose manifests are missing. It drops
// the manifests that are no longer listed from the cache.
func (r *Repository) backupIDs(ctx context.Context) (ids []string, err error) {
	objects, err := r.objects(ctx, backupsDir)
	if err != nil {
		return nil, err
	}
	for _, o := range objects {
		if id := strings.TrimPrefix(o.Name, backupsDir+"/"); ValidID(id) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	for id := range r.manifests.Range {
		if _, listed := slices.BinarySearch(ids, id.(string)); !listed {
			r.manifests.Delete(id)
		}
	}
	in, err := r.readInventory(ctx)
	ids = append(ids, in.expected()...)
	slices.Sort(ids)
	return slices.Compact(ids), err
}

// Remove deletes a backup's manifest. Its chunks remain until the next Prune.
func (r *Repository) Remove(ctx context.Context, id string) error {
	if !ValidID(id) {
		return fmt.Errorf("backup %.40q: %w", id, fs.ErrNotExist)
	}
	if err := r.recordRemoval(ctx, id); err != nil {
		return fmt.Errorf("remove backup %s: %w", id, err)
	}
	if err := r.backend.Delete(ctx, manifestName(id)); err != nil {
		return fmt.Errorf("remove backup %s: %w", id, err)
	}
	return nil
}

// removed reports whether a backup is known not to exist.
func (r *Repository) removed(ctx context.Context, id string) bool {
	_, err := r.Get(ctx, id)
	return errors.Is(err, fs.ErrNotExist)
}

// Definition returns the configuration that a backup stores, including the values of its secrets.
func (r *Repository) Definition(ctx context.Context, b *argonv1.Backup) (*catalogv1.BackupDefinition, error) {
	if b.GetDefinition().GetSizeBytes() > maxDefinitionSize {
		return nil, damagedf("the definition in backup %s is too large", b.GetId())
	}
	var data []byte
	blob, err := r.OpenBlob(ctx, b.GetDefinition())
	if err == nil {
		data, err = io.ReadAll(blob.Reader(ctx))
	}
	if err != nil {
		return nil, fmt.Errorf("read the definition in backup %s: %w", b.GetId(), err)
	}
	definition := &catalogv1.BackupDefinition{}
	if proto.Unmarshal(data, definition) != nil {
		return nil, damagedf("the definition in backup %s is invalid", b.GetId())
	}
	return definition, nil
}
