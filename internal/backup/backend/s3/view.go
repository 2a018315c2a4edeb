package s3

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/retry"
)

// maxViewObjects bounds the memory for one listing of a view.
const maxViewObjects = 1 << 21

var errReadOnly = fmt.Errorf("%w: the target is read-only because as_of is set", fs.ErrPermission)

// view shows the objects that were written to a versioned bucket up to a time, even if they have been
// overwritten or deleted since.
//
// Argon never overwrites an object, so the first version of each is the authentic one. Only listings
// depend on modification times, because some servers update those when a lock is extended.
type view struct {
	bucket *bucket
	at     time.Time
}

type version struct {
	backend.Object
	id           string
	deleteMarker bool
}

// versions returns the first version of each name with a prefix.
func (v view) versions(ctx context.Context, prefix string) (map[string]version, error) {
	first := map[string]version{}
	err := v.bucket.list(ctx, prefix, true, func(o version) error {
		if !o.deleteMarker { // Versions are listed from the newest to the oldest.
			first[o.Name] = o
		}
		if len(first) > maxViewObjects {
			return retry.Permanent(fmt.Errorf("list versions of %s: more than %d objects", prefix, maxViewObjects))
		}
		return nil
	})
	return first, err
}

func (v view) find(ctx context.Context, name string) (version, error) {
	versions, err := v.versions(ctx, name)
	o, ok := versions[name]
	if err == nil && !ok {
		err = fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return o, err
}

func (v view) Get(ctx context.Context, name string, limit int, buf []byte) ([]byte, error) {
	o, err := v.find(ctx, name)
	if err != nil {
		return nil, err
	}
	return v.bucket.get(ctx, name, o.id, limit, buf)
}

func (v view) Stat(ctx context.Context, name string) (backend.Object, error) {
	o, err := v.find(ctx, name)
	return o.Object, err
}

func (v view) List(ctx context.Context, dir string, found func(backend.Object) error) error {
	versions, err := v.versions(ctx, dir+"/")
	if err != nil {
		return err
	}
	maps.DeleteFunc(versions, func(_ string, o version) bool { return o.Modified.After(v.at) })
	for _, name := range slices.Sorted(maps.Keys(versions)) {
		if err := found(versions[name].Object); err != nil {
			return err
		}
	}
	return nil
}

func (view) Put(context.Context, string, []byte) error { return errReadOnly }
func (view) Delete(context.Context, string) error      { return errReadOnly }
func (v view) Close() error                            { return v.bucket.Close() }
