package repo

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestScatteredWritesUploadLittle(t *testing.T) {
	const chunks, rounds = 16, 25
	r, _ := newRepository(t)
	data, rng := randomData(1, chunks*ChunkSize), rand.New(rand.NewPCG(1, 1))
	last := incremental(t, r, nil, data)
	var uploaded uint64
	for round := range rounds {
		var changed []int64
		for block := range slices.Chunk(randomData(byte(2+round), (chunks*chunkBlocks/100+1)*blockSize), blockSize) {
			off := rng.Int64N(chunks*chunkBlocks) * blockSize
			copy(data[off:], block)
			changed = append(changed, off/ChunkSize)
		}
		next := incremental(t, r, last, data, changed...)
		_, err := r.Prune(t.Context(), PruneOptions{Remove: []string{last.GetId()}})
		check(t, err)
		expectContent(t, r, next, data)
		last, uploaded = next, uploaded+next.GetUploadedBytes()
	}
	percent := 100 * float64(uploaded) / rounds / float64(len(data))
	if t.Logf("rewriting 1 %% uploads %.1f %% on average", percent); percent > 20 {
		t.Error("want at most 20 %")
	}
}

func TestBackupReplacesLostObjects(t *testing.T) {
	for name, pick := range map[string]func(page) chunkID{
		"base":       func(p page) chunkID { return p.chunks.at(0) },
		"patch":      func(p page) chunkID { return p.patches.at(0) },
		"signatures": func(p page) chunkID { return p.signatures.at(0) },
	} {
		for _, changed := range [][]int64{nil, {0}} {
			r, b := newRepository(t)
			data := randomData(1, ChunkSize)
			first := incremental(t, r, nil, data)
			data[5]++
			second := incremental(t, r, first, data, 0)
			check(t, b.Delete(t.Context(), chunkCopy{id: pick(firstPage(t, r, second))}.name()))
			if changed != nil && (verify(t, r).Damaged[second.GetId()] == nil) != (name == "signatures") {
				t.Errorf("wrong result of the verification without the %s", name)
			}
			expectContent(t, r, incremental(t, r, second, data, changed...), data)
		}
	}
}

func TestFormatsAlternate(t *testing.T) {
	r, _ := newRepository(t)
	data := randomData(1, 2*ChunkSize)
	var last *argonv1.Backup
	for i, noPatches := range []bool{true, true, false, false, false, true} {
		source, off := sourceOf(data), int64(i%2)*ChunkSize
		source.Changed = NewBitmap(source.Size)
		source.Changed.Set(off)
		data[off]++
		b, err := backUp(t.Context(), r, newID(), WriteOptions{Parent: last.GetId(), NoPatches: noPatches}, source)
		if check(t, err); b.GetItems()[0].GetBlob().GetPatched() == noPatches {
			t.Errorf("backup %d has the wrong format", i)
		}
		expectContent(t, r, b, data)
		last = b
	}
}

func firstPage(t *testing.T, r *Repository, b *argonv1.Backup) page {
	blob, err := r.OpenBlob(t.Context(), b.GetItems()[0].GetBlob())
	check(t, err)
	p, err := blob.page(t.Context(), 0)
	check(t, err)
	return p
}

func TestFullBackupReplacesCorruptChunks(t *testing.T) {
	r, b := newRepository(t)
	data := randomData(1, ChunkSize)
	first := incremental(t, r, nil, data)
	flipBit(t, b, chunkCopy{id: firstPage(t, r, first).chunks.at(0)}.name())
	second, err := backUp(t.Context(), r, newID(), WriteOptions{Parent: first.GetId(), Full: true}, sourceOf(data))
	check(t, err)
	expectContent(t, r, second, data)
}

func TestRotatingVerification(t *testing.T) {
	for _, missing := range []bool{false, true} {
		r, b := newRepository(t)
		chunk := chunkCopy{id: firstPage(t, r, incremental(t, r, nil, randomData(1, ChunkSize))).chunks.at(0)}
		own := uint32(chunk.tag()>>32) % verifyParts
		if flipBit(t, b, chunk.name()); missing {
			check(t, b.Delete(t.Context(), chunk.name()))
		}
		for i := uint32(1); i <= verifyParts+1; i++ {
			result, err := r.Verify(t.Context(), VerifyOptions{RotateAbove: 1, Round: own + i, Progress: func(_, _ int64) {}})
			if check(t, err); len(result.Damaged) > 0 != (missing || i >= verifyParts) {
				t.Errorf("missing %v, round %d: damaged = %v", missing, i, result.Damaged)
			}
		}
	}
}

func FuzzApplyPatch(f *testing.F) {
	f.Add(append([]byte{1}, make([]byte, patchHeaderSize-1+blockSize)...))
	base := make([]byte, ChunkSize)
	f.Fuzz(func(t *testing.T, patch []byte) {
		if applyPatch(base, patch) && len(patch)%blockSize != patchHeaderSize {
			t.Errorf("accepted a patch of %d bytes", len(patch))
		}
	})
}

// BenchmarkRestorePatched compares restores with and without patches of the average size. The target is in memory, so
// the processor is the limit.
func BenchmarkRestorePatched(b *testing.B) {
	r, _ := newRepository(b)
	data := randomData(1, 64*ChunkSize)
	whole := incremental(b, r, nil, data)
	var changed []int64
	for i := range int64(64) {
		copy(data[i*ChunkSize:], randomData(byte(2+i), minPatchLimit*blockSize))
		changed = append(changed, i)
	}
	patched := incremental(b, r, whole, data, changed...)
	var seconds [2]float64
	for b.Loop() {
		for i, backup := range []*argonv1.Backup{whole, patched} {
			start := time.Now()
			blob, err := r.OpenBlob(b.Context(), backup.GetItems()[0].GetBlob())
			check(b, err)
			check(b, blob.Each(b.Context(), func(_ int64, _ []byte, damage error) error { return damage }))
			seconds[i] += time.Since(start).Seconds()
		}
	}
	b.ReportMetric(seconds[0]/seconds[1], "speed-ratio")
}
