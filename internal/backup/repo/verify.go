package repo

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
)

// verifyParts is the number of rotating verifications that together download a whole repository.
const verifyParts = 7

// VerifyOptions configures Verify.
type VerifyOptions struct {
	// IDs lists the backups to check. If it is empty, all are checked.
	IDs []string
	// RotateAbove, if not 0, is the number of chunks above which only one part of them is downloaded. Round selects that
	// part. The other chunks must merely exist.
	RotateAbove int
	Round       uint32
	// Progress must be safe for concurrent use.
	Progress func(done, total int64)
}

// VerifyResult describes the outcome of Verify.
type VerifyResult struct {
	// Backups is the number of backups that were checked.
	Backups int
	// Part, counted from 0, is the one of Parts parts that was downloaded.
	Part, Parts uint32
	// Damaged describes the damage in each affected backup, by ID.
	Damaged map[string]error
	// RecordErr is the reason why the damaged chunks could not be recorded in the repository.
	RecordErr error
}

// Verify downloads and checks the chunks of backups. It reads a shared chunk only once.
// It records the damaged chunks in the repository, so that later backups
// upload them again, which also repairs the earlier backups.
func (r *Repository) Verify(ctx context.Context, o VerifyOptions) (VerifyResult, error) {
	result, ids := VerifyResult{Damaged: map[string]error{}, Parts: 1}, o.IDs
	err := r.checkKey(ctx)
	if err == nil && len(ids) == 0 {
		ids, err = r.backupIDs(ctx)
	}
	if err != nil {
		return result, err
	}
	v := &verifier{Repository: r, progress: o.Progress, intact: map[[16]byte]struct{}{}}
	if o.RotateAbove > 0 {
		if v.skipped, err = r.otherParts(ctx, o, &result); err != nil {
			return result, err
		}
	}
	var backups []*argonv1.Backup
	for _, id := range ids {
		switch b, err := r.Get(ctx, id); {
		case err == nil:
			backups = append(backups, b)
			for _, blob := range blobsOf(b) {
				v.total += int64(blob.GetDataBytes())
			}
		case errors.Is(err, ErrDamaged):
			result.Damaged[id] = err
		case !errors.Is(err, fs.ErrNotExist):
			return result, err
		}
	}
	result.Backups = len(backups) + len(result.Damaged)
	for _, b := range backups {
		known := len(v.damaged)
		switch err := v.backup(ctx, b); {
		case err == nil:
		case !errors.Is(err, ErrDamaged):
			return result, err
		case r.removed(ctx, b.GetId()): // The chunks were pruned, not lost.
			v.damaged = v.damaged[:known]
		default:
			result.Damaged[b.GetId()] = err
		}
	}
	result.RecordErr = v.record(ctx)
	return result, nil
}

// otherParts chooses the part to download. It returns the copies outside that part that exist and were never damaged.
func (r *Repository) otherParts(ctx context.Context, o VerifyOptions, result *VerifyResult) (tagSet, error) {
	const maxListedCopies = 16 * maxTags // Further chunks are downloaded.
	stored, err := r.listCopies(ctx, maxListedCopies)
	if err != nil || len(stored) <= o.RotateAbove {
		return nil, err
	}
	damaged, err := r.loadTags(ctx, damageDir)
	result.Part, result.Parts = o.Round%verifyParts, verifyParts
	return slices.DeleteFunc(stored, func(tag uint64) bool {
		_, wasDamaged := slices.BinarySearch(damaged, tag)
		return wasDamaged || uint32(tag>>32)%verifyParts == result.Part
	}), err
}

// verifier holds the state of one verification.
type verifier struct {
	*Repository
	progress func(done, total int64)
	done     atomic.Int64
	total    int64
	skipped  tagSet

	mu      sync.Mutex
	intact  map[[16]byte]struct{} // prefixes of chunk IDs
	damaged []chunkCopy
}

// backup returns an error that lists a backup's damaged ranges, if it has any.
func (v *verifier) backup(ctx context.Context, b *argonv1.Backup) error {
	var problems []string
	for _, item := range append([]*argonv1.BackupItem{{Name: "definition", Blob: b.GetDefinition()}}, b.GetItems()...) {
		lost, err := v.blob(ctx, item.GetBlob())
		if err != nil {
			return err
		}
		if len(lost) > 0 {
			problems = append(problems, item.GetName()+": "+FormatRanges(lost, 8))
		}
	}
	if len(problems) > 0 {
		return damagedf("%s", strings.Join(problems, "; "))
	}
	return nil
}

// FormatRanges describes up to limit damaged ranges, with inclusive ends.
func FormatRanges(ranges []volume.Range, limit int) string {
	var parts []string
	for _, r := range ranges[:min(len(ranges), limit)] {
		parts = append(parts, fmt.Sprintf("%d-%d", r.Start, r.End-1))
	}
	if len(ranges) > limit {
		parts = append(parts, fmt.Sprintf("and %d more ranges", len(ranges)-limit))
	}
	return "bytes " + strings.Join(parts, ", ")
}

// blob returns the ranges of a blob that cannot be restored.
func (v *verifier) blob(ctx context.Context, ref *argonv1.BackupBlob) (lost []volume.Range, err error) {
	whole := volume.Range{End: int64(ref.GetSizeBytes())}
	root := newNode(whole.Len(), pageSpan)
	if ok, err := v.read(ctx, ref.GetScope(), chunkID(ref.GetRoot()), root); !ok {
		return []volume.Range{whole}, err
	}
	for span := range volume.SplitRanges([]volume.Range{whole}, pageSpan) {
		if id := root.at(int(span.Start / pageSpan)); !id.isZero() {
			more, err := v.page(ctx, ref, id, span)
			if err != nil {
				return nil, err
			}
			lost = append(lost, more...)
		}
	}
	return volume.MergeRanges(lost), nil
}

func (v *verifier) page(ctx context.Context, ref *argonv1.BackupBlob, id chunkID, span volume.Range) ([]volume.Range, error) {
	page, scope := newPage(span.Len(), ref.GetPatched()), ref.GetScope()
	if ok, err := v.read(ctx, scope, id, page.all); !ok {
		return []volume.Range{span}, err
	}
	lost := make([]volume.Range, page.chunks.len())
	err := parallel(ctx, len(lost), func(ctx context.Context, i int) error {
		id, start := page.chunks.at(i), span.Start+int64(i)*ChunkSize
		if id.isZero() {
			return nil
		}
		chunk := volume.Range{Start: start, End: min(span.End, start+ChunkSize)}
		v.progress(v.done.Add(chunk.Len()), v.total)
		ok, err := v.chunk(ctx, scope, id, page.patches.at(i), chunk.Len())
		if !ok {
			lost[i] = chunk
		}
		return err
	})
	return volume.MergeRanges(lost), err
}

// chunk reports whether a chunk of data and its patch are intact.
func (v *verifier) chunk(ctx context.Context, scope string, id, patch chunkID, size int64) (bool, error) {
	buf := v.buffers.Get().(*buffer)
	defer v.buffers.Put(buf)
	if !v.isIntact(id) {
		if ok, err := v.read(ctx, scope, id, buf[:size]); !ok {
			return false, err
		}
	}
	if v.isIntact(patch) {
		return true, nil
	}
	_, corrupt, err := v.readUpTo(ctx, scope, patch, buf[:size])
	return v.note(patch, corrupt, err)
}

func (v *verifier) isIntact(id chunkID) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	_, ok := v.intact[[16]byte(id[:])]
	return ok || id.isZero() || v.skipped.has(chunkCopy{id: id})
}

// read reads a chunk, notes its condition, and reports whether it has an intact copy.
func (v *verifier) read(ctx context.Context, scope string, id chunkID, p []byte) (bool, error) {
	corrupt, err := v.readChunk(ctx, scope, id, p)
	return v.note(id, corrupt, err)
}

func (v *verifier) note(id chunkID, corrupt []chunkCopy, err error) (bool, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.damaged = append(v.damaged, corrupt...)
	if errors.Is(err, ErrDamaged) {
		v.damaged = append(v.damaged, chunkCopy{id: id}) // This also covers a chunk without any copy.
		return false, nil
	}
	if err == nil {
		v.intact[[16]byte(id[:])] = struct{}{}
	}
	return err == nil, err
}

// record stores the damaged copies that no earlier verification has recorded.
func (v *verifier) record(ctx context.Context) error {
	known, err := v.loadTags(ctx, damageDir)
	if err != nil {
		return err
	}
	var tags []uint64
	for _, c := range v.damaged {
		if !known.has(c) {
			tags = append(tags, c.tag())
		}
	}
	for part := range slices.Chunk(newTagSet(tags), maxTags) {
		if _, err := v.storeTags(ctx, damageDir, part); err != nil {
			return err
		}
	}
	return nil
}
