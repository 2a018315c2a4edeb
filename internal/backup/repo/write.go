package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// WriteOptions configures a Writer.
type WriteOptions struct {
	// Scope limits deduplication, so that one tenant cannot probe for the data of another.
	Scope string
	// Lock is the minimum time for which the backup is protected from deletion. It requires a
	// backend.Locker.
	Lock time.Duration
	// Parent is the ID of an earlier backup whose unchanged chunks may be reused without reading them.
	Parent string
	// Full ignores the parent, and downloads each stored chunk before reusing it.
	Full bool
	// NoPatches keeps the backup readable for earlier versions of Argon.
	NoPatches bool
}

// Writer writes one backup. It is safe for concurrent use.
type Writer struct {
	session *Session
	repo    *Repository
	scope   string
	parent  *argonv1.Backup
	// unusable holds the copies that are damaged, or that a prune may delete at any time.
	unusable tagSet
	// listed holds some or all of the copies that existed when the backup began.
	listed        tagSet
	full, patches bool
	locker        backend.Locker // nil without Object Lock
	lockUntil     time.Time

	read, uploaded atomic.Uint64
}

// NewWriter starts the backup that has the session's ID.
//
// B2 rests on the order of three steps. The session exists before the prune lists are read, so every
// prune either waits for this backup or has published its list already. The parent is read last, so its
// chunks have survived the prunes that ended earlier.
func (s *Session) NewWriter(ctx context.Context, o WriteOptions) (*Writer, error) {
	w := &Writer{session: s, repo: s.repo, scope: o.Scope, full: o.Full, patches: !o.NoPatches}
	for _, dir := range []string{pruningDir, damageDir} {
		tags, err := s.repo.loadTags(ctx, dir)
		if err != nil {
			return nil, err
		}
		w.unusable = newTagSet(append(w.unusable, tags...))
	}
	if !o.Full {
		if err := w.loadParent(ctx, o.Parent); err != nil {
			return nil, err
		}
	}
	if o.Lock > 0 {
		if w.locker, _ = s.repo.backend.(backend.Locker); w.locker == nil {
			return nil, errors.New("the target does not support Object Lock")
		}
		w.lockUntil = lockDeadline(s.first.Modified, o.Lock)
	}
	return w, nil
}

// listedPerRequest is roughly how many objects a target lists in the time that it takes to look up one.
const listedPerRequest = 50

// loadParent reads the parent's manifest, and finds out which chunks exist. In a repository that is much larger than the
// parent, it stops early, and inherit looks the remaining chunks up.
func (w *Writer) loadParent(ctx context.Context, id string) (err error) {
	w.parent, err = w.repo.Get(ctx, id)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, ErrDamaged) {
		return nil
	}
	if err != nil {
		return err
	}
	var chunks uint64
	for _, blob := range blobsOf(w.parent) {
		chunks += blob.GetDataBytes() / ChunkSize
	}
	w.listed, err = w.repo.listCopies(ctx, int(min(chunks*listedPerRequest, maxTags)))
	return err
}

// lockDeadline rounds the end of a lock up, so that successive backups share a deadline. Only the first
// of them has to extend the locks of unchanged chunks.
func lockDeadline(now time.Time, lock time.Duration) time.Time {
	period := max(time.Second, min(lock/3, 10*24*time.Hour).Truncate(time.Second))
	return now.Add(lock + period).Truncate(period)
}

// Parent returns the backup that WriteOptions.Parent names, or nil if it cannot be used.
func (w *Writer) Parent() *argonv1.Backup { return w.parent }

// Source describes the content of a blob.
type Source struct {
	Size int64
	// Read fills p with the chunk at off. It is called concurrently.
	Read func(ctx context.Context, p []byte, off int64) error
	// Data marks the chunks that may hold data. The others are zeros.
	Data Bitmap
	// Base is a blob of the Writer's parent, or nil. Changed marks the chunks that may differ from it.
	Base    *argonv1.BackupBlob
	Changed Bitmap
}

// unchanged reports whether the chunk at off is equal to the one in the base.
func (s Source) unchanged(off int64) bool {
	return !s.Changed.Has(off) && min(off+ChunkSize, s.Size) == min(off+ChunkSize, int64(s.Base.GetSizeBytes()))
}

// BytesToRead estimates how much WriteBlob will read.
func (s Source) BytesToRead() (n int64) {
	for off := int64(0); off < s.Size; off += ChunkSize {
		if s.Data.Has(off) && !s.unchanged(off) {
			n += min(ChunkSize, s.Size-off)
		}
	}
	return n
}

// WriteBlob stores a blob with a complete index.
func (w *Writer) WriteBlob(ctx context.Context, s Source) (*argonv1.BackupBlob, error) {
	var base *Blob
	if s.Base != nil && s.Base.GetScope() == w.scope && (w.patches || !s.Base.GetPatched()) {
		base, _ = w.repo.OpenBlob(ctx, s.Base) // Without the base, all data is read.
	}
	index := indexBuilder{writer: w, patched: w.patches}
	for start := int64(0); start < s.Size; start += pageSpan {
		var basePage page
		if base != nil && start < base.size {
			basePage, _ = base.page(ctx, start)
		}
		size := min(pageSpan, s.Size-start)
		p := newPage(size, w.patches)
		for group := 0; group*groupChunks < p.chunks.len(); group++ {
			if err := w.writeGroup(ctx, s, start, p, basePage, group); err != nil {
				return nil, err
			}
		}
		if err := index.addPage(ctx, p, size); err != nil {
			return nil, err
		}
	}
	return index.finish(ctx)
}

// WriteStream stores a blob of unknown size.
func (w *Writer) WriteStream(ctx context.Context, from io.Reader) (*argonv1.BackupBlob, error) {
	index := indexBuilder{writer: w}
	for {
		chunks, size, err := w.streamPage(ctx, from)
		if err == nil && size > 0 {
			err = index.addPage(ctx, page{all: chunks, chunks: chunks}, size)
		}
		if err != nil {
			return nil, err
		}
		if size < pageSpan {
			return index.finish(ctx)
		}
	}
}

// streamPage stores the next pageSpan bytes of a stream, or the rest of it.
func (w *Writer) streamPage(ctx context.Context, from io.Reader) (_ node, size int64, err error) {
	page, count := newNode(pageSpan, ChunkSize), 0
	g, running := panics.WithContext(ctx)
	g.SetLimit(concurrency)
	for ; count < pageChunks && size%ChunkSize == 0 && running.Err() == nil; count++ {
		buf, i := w.repo.buffers.Get().(*buffer), count
		data := bytes.NewBuffer(buf[:0])
		if _, err = data.ReadFrom(io.LimitReader(from, ChunkSize)); err != nil || data.Len() == 0 {
			break
		}
		size += int64(data.Len())
		g.Go(func() error {
			defer w.repo.buffers.Put(buf)
			id, err := w.store(running, data.Bytes())
			page.set(i, id)
			return err
		})
	}
	w.read.Add(uint64(size))
	return page[:count*sha256.Size], size, cmp.Or(g.Wait(), err, ctx.Err())
}

// indexBuilder stores the index of a blob, one page at a time.
type indexBuilder struct {
	writer     *Writer
	root       node
	size, data int64
	patched    bool
}

func (x *indexBuilder) addPage(ctx context.Context, p page, size int64) error {
	if x.size += size; x.size > MaxBlobSize {
		return fmt.Errorf("source is larger than %d TiB", MaxBlobSize>>40)
	}
	for i := range p.chunks.len() {
		if !p.chunks.at(i).isZero() {
			x.data += min(ChunkSize, size-int64(i)*ChunkSize)
		}
	}
	id, err := x.writer.storeNode(ctx, p.all)
	x.root = append(x.root, id[:]...)
	return err
}

func (x *indexBuilder) finish(ctx context.Context) (*argonv1.BackupBlob, error) {
	id, err := x.writer.storeNode(ctx, x.root)
	if err != nil {
		return nil, err
	}
	return &argonv1.BackupBlob{
		SizeBytes: uint64(x.size), DataBytes: uint64(x.data), Root: id[:], Scope: x.writer.scope, Patched: x.patched,
	}, nil
}

// inherit reports whether chunks of the parent still exist, and can be used without uploading them again.
func (w *Writer) inherit(ctx context.Context, ids ...chunkID) (bool, error) {
	locked := w.locker == nil || !w.parent.GetLockedUntil().AsTime().Before(w.lockUntil)
	for _, id := range ids {
		if id.isZero() || locked && w.listed.hasAnyCopy(id) && !w.unusable.hasAnyCopy(id) {
			continue
		}
		if _, stored, err := w.reuse(ctx, id, nil); !stored || err != nil {
			return false, err
		}
	}
	return true, nil
}

// reuse returns the first copy of a chunk that the backup may use, and reports whether it is stored
// already. If so, reuse also extends its lock.
func (w *Writer) reuse(ctx context.Context, id chunkID, corrupt []chunkCopy) (c chunkCopy, stored bool, err error) {
	for c = (chunkCopy{id: id}); c.number < maxCopies; c.number++ {
		if w.unusable.has(c) || slices.Contains(corrupt, c) {
			continue
		}
		switch o, err := w.repo.backend.Stat(ctx, c.name()); {
		case errors.Is(err, fs.ErrNotExist):
			return c, false, nil
		case err != nil:
			return c, false, err
		case o.Size <= sealOverhead: // The target has lost the content in a crash.
		case w.locker != nil:
			return c, true, w.locker.ExtendLock(ctx, c.name(), w.lockUntil)
		default:
			return c, true, nil
		}
	}
	return c, false, damagedf("all %d copies of chunk %x are unusable: replace the target", maxCopies, id)
}

// store makes sure that the repository has a copy of a chunk besides the given corrupt ones.
func (w *Writer) store(ctx context.Context, data []byte, corrupt ...chunkCopy) (chunkID, error) {
	if isZeros(data) {
		return chunkID{}, nil
	}
	c, stored, err := w.reuse(ctx, w.repo.key.chunkID(w.scope, data), corrupt)
	if stored && !w.full || err != nil {
		return c.id, err
	}
	buf := w.repo.buffers.Get().(*buffer)
	defer w.repo.buffers.Put(buf)
	if !stored {
		return c.id, w.put(ctx, c.name(), w.repo.encodeChunk(c, data, buf))
	}
	if _, err = w.repo.readCopy(ctx, w.scope, c, buf[:len(data)]); errors.Is(err, ErrDamaged) {
		return w.store(ctx, data, append(corrupt, c)...)
	}
	return c.id, err
}

// storeNode stores a part of an index and reads it back, because gigabytes of data depend on it.
func (w *Writer) storeNode(ctx context.Context, n node) (chunkID, error) {
	id, err := w.store(ctx, n)
	if err != nil || id.isZero() {
		return id, err
	}
	corrupt, err := w.repo.readChunk(ctx, w.scope, id, make(node, len(n)))
	if len(corrupt) > 0 {
		return w.store(ctx, n, corrupt...)
	}
	return id, err
}

func (w *Writer) put(ctx context.Context, name string, object []byte) error {
	w.uploaded.Add(uint64(len(object)))
	if w.locker != nil {
		return w.locker.PutLocked(ctx, name, object, w.lockUntil)
	}
	return w.repo.backend.Put(ctx, name, object)
}

// Commit completes the manifest b and stores it, which makes the backup visible. The blobs in b must
// come from this Writer.
func (w *Writer) Commit(ctx context.Context, b *argonv1.Backup, definition *catalogv1.BackupDefinition) error {
	b.Id, b.ReadBytes = w.session.id, w.read.Load()
	data, err := marshal(definition, maxDefinitionSize)
	if err == nil {
		b.Definition, err = w.WriteStream(ctx, bytes.NewReader(data))
	}
	if err != nil {
		return fmt.Errorf("store the definition: %w", err)
	}
	if b.UploadedBytes = w.uploaded.Load(); w.locker != nil {
		b.LockedUntil = timestamppb.New(w.lockUntil)
	}
	if data, err = marshal(b, maxManifestSize); err == nil {
		err = w.session.announceCommit(ctx) // B2
	}
	if name := manifestName(b.Id); err == nil {
		err = w.put(ctx, name, w.repo.sealed(name, data))
	}
	if err != nil {
		return fmt.Errorf("store the manifest: %w", err)
	}
	_ = w.repo.backend.Put(ctx, entryName(b.Id), nil) // The backup is complete, and a prune adds a missing entry.
	return nil
}

func marshal(m proto.Message, limit int) ([]byte, error) {
	if size := proto.Size(m); size > limit {
		return nil, fmt.Errorf("size of %d bytes exceeds the limit of %d", size, limit)
	}
	return proto.MarshalOptions{Deterministic: true}.Marshal(m)
}
