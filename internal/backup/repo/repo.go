// Package repo implements the backup repository: encrypted, deduplicated chunks, their indexes, and
// the manifests of backups. docs/reference/backup-format.md specifies the format and the protocol.
//
// The package upholds three invariants:
//
//   - B1. A restore needs only the repository and its key.
//   - B2. A listed backup is complete. Pruning never removes a chunk that a finished or running backup
//     uses.
//   - B3. The absence of a manifest is never the only evidence for deleting a chunk.
//
// Any number of clusters may use a repository at once. No operation takes a lock or overwrites an
// object. Snapshots, the catalog and scheduling do not belong here.
package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/host/panics"
)

const (
	configName  = "config"
	chunksDir   = "chunks"
	backupsDir  = "backups"
	sessionsDir = "sessions"
	pruningDir  = "pruning"
	damageDir   = "damage"

	// formatLine is the first line of the config object. The second line is the key's fingerprint.
	formatLine    = "argon-backup-repository 1"
	maxConfigSize = 4 << 10

	// concurrency is the number of requests that one operation keeps in flight.
	concurrency = 10
)

// Errors on which callers branch.
var (
	ErrNoRepository = errors.New("no backup repository found")
	ErrWrongKey     = errors.New("the recovery key does not match the repository")
	// ErrDamaged indicates a missing or corrupt object. A failure to reach the target is not damage.
	ErrDamaged = errors.New("backup data is damaged")
)

func damagedf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// Repository is an open backup repository. It is safe for concurrent use.
type Repository struct {
	backend   backend.Backend
	key       Key
	encoder   *zstd.Encoder
	decoder   *zstd.Decoder
	buffers   sync.Pool // *buffer
	blobs     cache[string, *Blob]
	manifests sync.Map // backup ID to *argonv1.Backup; manifests are immutable
}

// Create initializes a repository at a location for which Open has returned ErrNoRepository.
func Create(ctx context.Context, b backend.Backend, key Key) (*Repository, error) {
	if err := b.Put(ctx, configName, []byte(formatLine+"\n"+key.Fingerprint()+"\n")); err != nil {
		return nil, fmt.Errorf("create repository: %w", err)
	}
	r, err := Open(ctx, b, key) // Another cluster may have created the repository first.
	if err != nil {
		return nil, err
	}
	// A location that already has chunks may be an incomplete copy of a repository.
	if b.List(ctx, chunksDir, func(backend.Object) error { return fs.ErrExist }) == nil {
		_ = b.Put(ctx, inventoryMarker, nil) // After a failure, the first prune creates the marker.
	}
	r.reserve(ctx)
	return r, nil
}

// Open opens a repository. If it succeeds, the Repository owns the backend.
func Open(ctx context.Context, b backend.Backend, key Key) (*Repository, error) {
	r := &Repository{
		backend: b, key: key, blobs: cache[string, *Blob]{limit: maxSharedBlobs},
		encoder: must(zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
			zstd.WithWindowSize(ChunkSize), zstd.WithEncoderConcurrency(min(runtime.GOMAXPROCS(0), concurrency)))),
		decoder: must(zstd.NewReader(nil, zstd.WithDecoderMaxMemory(2*ChunkSize), zstd.WithDecodeAllCapLimit(true))),
		buffers: sync.Pool{New: func() any { return new(buffer) }},
	}
	if err := r.checkKey(ctx); err != nil {
		return nil, err
	}
	return r, nil
}

// checkKey returns an error unless the location holds a repository with this key. A manifest that
// decrypts also proves that, so the config object is not a single point of failure.
func (r *Repository) checkKey(ctx context.Context) error {
	config, err := r.backend.Get(ctx, configName, maxConfigSize, nil)
	missing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing && !errors.Is(err, backend.ErrTooLarge) {
		return fmt.Errorf("open repository: %w", err)
	}
	format, fingerprint, _ := strings.Cut(strings.TrimSpace(string(config)), "\n")
	if format == formatLine && fingerprint == r.key.Fingerprint() {
		return nil
	}
	backups, unreadable, err := r.List(ctx)
	switch {
	case err != nil, len(backups) > 0:
		return err
	case missing && len(unreadable) == 0:
		return ErrNoRepository
	case !missing && format != formatLine:
		return errors.New("the location holds other data, or a repository of a newer version of Argon")
	}
	return fmt.Errorf("%w: specify the key that was saved when the repository was created (fingerprint %.16q, not %q)",
		ErrWrongKey, fingerprint, r.key.Fingerprint())
}

// Close closes the backend.
func (r *Repository) Close() error { return r.backend.Close() }

// sealed returns the encrypted form of a small object.
func (r *Repository) sealed(name string, plaintext []byte) []byte {
	return r.key.seal(name, append(make([]byte, saltSize), plaintext...))
}

// load downloads and decrypts an object, in buf if its capacity suffices.
func (r *Repository) load(ctx context.Context, name string, limit int, buf []byte) ([]byte, error) {
	object, err := r.backend.Get(ctx, name, limit+sealOverhead, buf)
	if errors.Is(err, backend.ErrTooLarge) {
		return nil, damagedf("%s is too large", name)
	}
	if err != nil {
		return nil, err
	}
	return r.key.open(name, object)
}

// maxListed bounds the memory that a hostile target can consume with a directory listing.
const maxListed = 1 << 20

// objects lists a directory other than the one with the chunks.
func (r *Repository) objects(ctx context.Context, dir string) (list []backend.Object, err error) {
	err = r.backend.List(ctx, dir, func(o backend.Object) error {
		if list = append(list, o); len(list) > maxListed {
			return fmt.Errorf("more than %d objects", maxListed)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	return list, nil
}

// parallel calls do for 0 to n-1 with bounded concurrency, and returns the first error.
func parallel(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	g, running := panics.WithContext(ctx)
	var next atomic.Int64
	for range min(n, concurrency) {
		g.Go(func() error {
			for i := int(next.Add(1)) - 1; i < n && running.Err() == nil; i = int(next.Add(1)) - 1 {
				if err := do(running, i); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return cmp.Or(g.Wait(), ctx.Err())
}

// cleanupContext returns a context for cleaning up after an operation that may have been canceled.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
}
