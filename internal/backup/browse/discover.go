package browse

import (
	"cmp"
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/fsreader"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// shareRoot is the directory of a share's volume that package fileserver exports.
const shareRoot = "export"

// disk is the content of a backup's item.
type disk struct {
	name string
	*io.SectionReader
}

// discover finds the file systems in a backup.
func (b *browser) discover(ctx context.Context, r *repo.Repository, backup *argonv1.Backup) error {
	var app *catalogv1.App
	if backup.GetSubject().GetKind() == "app" {
		definition, err := r.Definition(ctx, backup)
		if app = definition.GetApp(); err != nil {
			b.skip("the app's definition", err)
		}
	}
	var others []disk
	for _, item := range backup.GetItems() {
		if !HoldsFiles(item) {
			continue
		}
		s := fileSystem{name: item.GetName(), mounts: appMounts(app, item.GetName())}
		if backup.GetSubject().GetKind() == "share" && item.GetType() == record.ItemVolume {
			s.root = shareRoot
		}
		d, err := b.openItem(ctx, r, item)
		if err == nil {
			s.open, err = probeItem(item, d)
		}
		switch {
		case err != nil:
			b.skip(s.name, err)
		case s.open == nil:
			others = append(others, d)
		default:
			b.systems = append(b.systems, s)
		}
	}
	if len(others) > 0 {
		b.discoverWithGRUB(ctx, others, backup.GetConsistency())
	}
	if len(b.systems) == 0 {
		return cmp.Or(b.skipped, errors.New("the backup has no supported file system"))
	}
	slices.SortFunc(b.systems, func(a, b fileSystem) int { return cmp.Compare(a.name, b.name) })
	return context.Cause(ctx)
}

// HoldsFiles reports whether an item is a disk or an archive, and not, for example, a TPM's state.
func HoldsFiles(item *argonv1.BackupItem) bool {
	return item.GetType() == record.ItemFiles ||
		item.GetType() == record.ItemVolume && item.GetMedium() == argonv1.Medium_MEDIUM_UNSPECIFIED
}

// probeItem returns a function that opens an archive or an unpartitioned disk, or nil.
func probeItem(item *argonv1.BackupItem, d disk) (func() (fsreader.FS, error), error) {
	if item.GetType() == record.ItemFiles {
		return func() (fsreader.FS, error) { return fsreader.OpenTar(d.SectionReader) }, nil
	}
	// A partitioned disk can still have the superblock of an earlier file system.
	var signature [2]byte
	if _, err := d.ReadAt(signature[:], 510); err != nil || signature == [2]byte{0x55, 0xaa} {
		return nil, err
	}
	return fsreader.Probe(d)
}

// appMounts returns where an app's containers see a volume. app may be nil.
func appMounts(app *catalogv1.App, volume string) (mounts []mount) {
	for _, v := range app.GetSpec().GetVolumes() {
		if ok, _ := path.Match(strings.ReplaceAll(v.GetName(), "{instance}", "[0-9]*"), volume); ok {
			mounts = append(mounts, mount{v.GetPath(), v.GetSubPath()})
		}
	}
	return mounts
}

// openItem returns a reader that downloads the chunks of a large read in parallel.
func (b *browser) openItem(ctx context.Context, r *repo.Repository, item *argonv1.BackupItem) (disk, error) {
	blob, err := r.OpenBlob(ctx, item.GetBlob())
	if err != nil {
		return disk{}, err
	}
	cached := blob.Reader(ctx)
	return disk{item.GetName(), newSection(blob.Size(), func(p []byte, off int64) error {
		reads := panics.NewGroup()
		for n := 0; n < len(p); n += repo.ChunkSize {
			reads.Go(func() error {
				_, err := cached.ReadAt(p[n:min(len(p), n+repo.ChunkSize)], off+int64(n))
				return err
			})
		}
		err := reads.Wait()
		return b.noteRead(cmp.Or(context.Cause(ctx), err)) // The cache ignores ctx.
	})}, nil
}

func (b *browser) noteRead(err error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.readErr = cmp.Or(err, b.readErr)
	return err
}

// checked calls do, and fails if a read from the repository failed meanwhile. GRUB and journal replay
// continue after such a failure, which would make a file seem missing or outdated.
func (b *browser) checked(do func() error) error {
	b.mu.Lock()
	earlier := b.readErr // belongs to an enclosing call, if any
	b.readErr = nil
	b.mu.Unlock()
	err := do()
	b.mu.Lock()
	defer b.mu.Unlock()
	err, b.readErr = cmp.Or(b.readErr, err), cmp.Or(b.readErr, earlier)
	return err
}

// readFunc fills p or fails.
type readFunc func(p []byte, off int64) error

func newSection(size int64, read readFunc) *io.SectionReader {
	return io.NewSectionReader(read, 0, size)
}

// ReadAt implements io.ReaderAt.
func (f readFunc) ReadAt(p []byte, off int64) (int, error) {
	if err := f(p, off); err != nil {
		return 0, err
	}
	return len(p), nil
}
