package repo

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// A blob's index is a tree with two levels. The root lists the IDs of pages, and a page lists the IDs
// of data chunks. Both are stored as chunks, so unchanged pages are shared between backups, and an
// operation needs only one page in memory.
const (
	pageChunks = 4096
	pageSpan   = pageChunks * ChunkSize
	// MaxBlobSize is the largest blob whose root fits in a chunk: 128 TiB.
	MaxBlobSize = ChunkSize / sha256.Size * pageSpan

	cachedPages  = 16
	cachedChunks = 32
)

// node is the root or a page of an index.
type node []byte

// newNode returns a node for size bytes, in which each entry covers span bytes.
func newNode(size, span int64) node { return make(node, (size+span-1)/span*sha256.Size) }

func (n node) len() int              { return len(n) / sha256.Size }
func (n node) set(i int, id chunkID) { copy(n[i*sha256.Size:], id[:]) }

// at returns an entry, or the zero ID if the node is shorter.
func (n node) at(i int) chunkID {
	if i >= n.len() {
		return chunkID{}
	}
	return chunkID(n[i*sha256.Size:])
}

// page is a page of an index. The other fields are consecutive parts of all. In a blob without patches, the
// patches are all zero and not stored.
type page struct{ all, chunks, patches, signatures node }

func newPage(size int64, patched bool) page {
	chunks := newNode(size, ChunkSize)
	if !patched {
		return page{all: chunks, chunks: chunks, patches: slices.Clone(chunks)}
	}
	all, n := slices.Concat(chunks, chunks, newNode(size, groupChunks*ChunkSize)), len(chunks)
	return page{all, all[:n], all[n : 2*n], all[2*n:]}
}

// Bitmap has one bit for each chunk, starting with the lowest bit of the first byte.
type Bitmap []byte

// NewBitmap returns a clear bitmap for size bytes.
func NewBitmap(size int64) Bitmap { return make(Bitmap, (size+8*ChunkSize-1)/(8*ChunkSize)) }

// Has reports whether the bit of the chunk at byte offset off is set. In a nil Bitmap, every bit is set.
func (b Bitmap) Has(off int64) bool {
	return b == nil || b[off/ChunkSize/8]&(1<<(off/ChunkSize%8)) != 0
}

// Set sets the bit of the chunk at byte offset off.
func (b Bitmap) Set(off int64) { b[off/ChunkSize/8] |= 1 << (off / ChunkSize % 8) }

// Blob reads a volume or a file from a repository. It is safe for concurrent use.
type Blob struct {
	repo    *Repository
	scope   string
	size    int64
	root    node
	patched bool
	pages   cache[int64, page]
}

func checkBlob(ref *argonv1.BackupBlob) error {
	if ref.GetSizeBytes() > MaxBlobSize || ref.GetDataBytes() > ref.GetSizeBytes() || len(ref.GetRoot()) != sha256.Size {
		return damagedf("invalid reference to an index")
	}
	return nil
}

// OpenBlob reads the root of a blob's index.
func (r *Repository) OpenBlob(ctx context.Context, ref *argonv1.BackupBlob) (*Blob, error) {
	if err := checkBlob(ref); err != nil {
		return nil, err
	}
	b := &Blob{repo: r, scope: ref.GetScope(), size: int64(ref.GetSizeBytes()), pages: cache[int64, page]{limit: cachedPages}}
	b.root, b.patched = newNode(b.size, pageSpan), ref.GetPatched()
	if _, err := r.readChunk(ctx, b.scope, chunkID(ref.GetRoot()), b.root); err != nil {
		return nil, fmt.Errorf("read index: %w", err)
	}
	return b, nil
}

// Size returns the blob's size in bytes.
func (b *Blob) Size() int64 { return b.size }

// page returns the index page that covers byte offset off.
func (b *Blob) page(ctx context.Context, off int64) (page, error) {
	off -= off % pageSpan
	return b.pages.get(off, func() (page, error) {
		p := newPage(min(pageSpan, b.size-off), b.patched)
		if _, err := b.repo.readChunk(ctx, b.scope, b.root.at(int(off/pageSpan)), p.all); err != nil {
			return page{}, fmt.Errorf("read index: %w", err)
		}
		return p, nil
	})
}

func (b *Blob) checkRange(off, length int64) error {
	if off < 0 || length < 0 || off%ChunkSize != 0 || off > b.size-length {
		return fmt.Errorf("invalid range of %d bytes at offset %d in a backup of %d bytes", length, off, b.size)
	}
	return nil
}

// Map reports which chunks of a range are not all zeros. off must be a multiple of ChunkSize. If a page
// of the index is damaged, all its chunks are reported, and reading them fails.
func (b *Blob) Map(ctx context.Context, off, length int64) (Bitmap, error) {
	if err := b.checkRange(off, length); err != nil {
		return nil, err
	}
	bits := NewBitmap(length)
	var end int64
	for at := off; at < off+length; at = end {
		if end = min(off+length, at-at%pageSpan+pageSpan); b.root.at(int(at / pageSpan)).isZero() {
			continue
		}
		page, err := b.page(ctx, at)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		}
		for ; at < end; at += ChunkSize {
			if err != nil || !page.chunks.at(int(at%pageSpan/ChunkSize)).isZero() {
				bits.Set(at - off)
			}
		}
	}
	return bits, nil
}

// ReadChunk reads and verifies the chunk at off, which must be a multiple of ChunkSize. p must have the
// chunk's length. After an error, the content of p is undefined.
func (b *Blob) ReadChunk(ctx context.Context, p []byte, off int64) error {
	if err := b.checkRange(off, max(1, int64(len(p)))); err != nil {
		return err
	}
	page, err := b.page(ctx, off)
	if err == nil {
		i := int(off % pageSpan / ChunkSize)
		err = b.readPatched(ctx, page.chunks.at(i), page.patches.at(i), p)
	}
	if err != nil {
		return fmt.Errorf("bytes %d-%d: %w", off, off+int64(len(p))-1, err)
	}
	return nil
}

// readPatched downloads a base and its patch at the same time, so that the patch adds no latency.
func (b *Blob) readPatched(ctx context.Context, id, patchID chunkID, p []byte) error {
	if patchID.isZero() {
		_, err := b.repo.readChunk(ctx, b.scope, id, p)
		return err
	}
	buf := b.repo.buffers.Get().(*buffer)
	defer b.repo.buffers.Put(buf)
	var patch []byte
	g, _ := panics.WithContext(ctx)
	g.Go(func() (err error) {
		patch, _, err = b.repo.readUpTo(ctx, b.scope, patchID, buf[:ChunkSize])
		return err
	})
	_, err := b.repo.readChunk(ctx, b.scope, id, p)
	if err = cmp.Or(err, g.Wait()); err == nil && !applyPatch(p, patch) {
		return damagedf("%s is not a valid patch", chunkCopy{id: patchID}.name())
	}
	return err
}

// Each calls found concurrently for every chunk that is not all zeros. data is valid only during the
// call. If a chunk is damaged, found gets zeros and the cause, and decides whether to continue.
func (b *Blob) Each(ctx context.Context, found func(off int64, data []byte, damage error) error) error {
	bits, err := b.Map(ctx, 0, b.size)
	if err != nil {
		return err
	}
	return parallel(ctx, 8*len(bits), func(ctx context.Context, i int) error {
		off := int64(i) * ChunkSize
		if !bits.Has(off) {
			return nil
		}
		buf := b.repo.buffers.Get().(*buffer)
		defer b.repo.buffers.Put(buf)
		data := buf[:min(ChunkSize, b.size-off)]
		err := b.ReadChunk(ctx, data, off)
		if errors.Is(err, ErrDamaged) {
			clear(data)
		} else if err != nil {
			return err
		}
		return found(off, data, err)
	})
}

// Reader returns a reader for arbitrary ranges of the blob, which works until ctx is done. It caches
// recent chunks. Its ReadAt method is safe for concurrent use.
func (b *Blob) Reader(ctx context.Context) *io.SectionReader {
	chunks := &cache[int64, []byte]{limit: cachedChunks}
	return io.NewSectionReader(readerAt(func(p []byte, off int64) (n int, err error) {
		for n < len(p) {
			start := (off + int64(n)) / ChunkSize * ChunkSize
			data, err := chunks.get(start, func() ([]byte, error) {
				data := make([]byte, min(ChunkSize, b.size-start))
				return data, b.ReadChunk(ctx, data, start)
			})
			if err != nil {
				return n, err
			}
			n += copy(p[n:], data[off+int64(n)-start:])
		}
		return n, nil
	}), 0, b.size)
}

type readerAt func(p []byte, off int64) (int, error)

func (f readerAt) ReadAt(p []byte, off int64) (int, error) { return f(p, off) }
