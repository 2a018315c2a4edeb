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

// view is a versioned bucket as it was at an earlier time.
type view struct {
	bucket *bucket
	at     time.Time
}

type version struct {
	backend.Object
	id           string
	deleteMarker bool
}

// versions returns the version that was current for each name with a prefix. It cannot stream, because
// some servers list delete markers separately.
func (v view) versions(ctx context.Context, prefix string) (map[string]version, error) {
	current := map[string]version{}
	err := v.bucket.list(ctx, prefix, true, func(o version) error {
		// Of two versions with the same time, the newer one is listed first.
		if !o.Modified.After(v.at) && o.Modified.After(current[o.Name].Modified) {
			current[o.Name] = o
		}
		if len(current) > maxViewObjects {
			return retry.Permanent(fmt.Errorf("list versions of %s: more than %d objects", prefix, maxViewObjects))
		}
		return nil
	})
	maps.DeleteFunc(current, func(_ string, o version) bool { return o.deleteMarker })
	return current, err
}

func (v view) find(ctx context.Context, name string) (version, error) {
	versions, err := v.versions(ctx, name)
	o, ok := versions[name]
	if err == nil && !ok {
		err = fmt.Errorf("%s as of %s: %w", name, v.at.Format(time.RFC3339), fs.ErrNotExist)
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
