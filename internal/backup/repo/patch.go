package repo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"sync"
	"sync/atomic"
)

// This file keeps scattered small writes from costing a whole chunk each.
//
// A chunk with few changed blocks is stored as a patch on its last complete version, its base. A patch has all
// blocks that differ from the base, so a restore never needs more than two objects. Signatures, as in rsync, show which
// blocks differ without downloading the base.

const (
	blockSize   = 4096
	chunkBlocks = ChunkSize / blockSize

	// A patch is a bitmap of blocks, followed by those blocks.
	patchHeaderSize = chunkBlocks / 8
	// minPatchLimit and maxPatchLimit bound the result of patchLimit.
	minPatchLimit, maxPatchLimit = 16, 48

	// A signature is the ID of a chunk, followed by a truncated SHA-256 hash of each block.
	blockHashSize = 16
	signatureSize = sha256.Size + chunkBlocks*blockHashSize
	// groupChunks is the number of consecutive chunks whose signatures are stored together.
	groupChunks = 64
)

type signature []byte

func (s signature) id() chunkID { return chunkID(s) }

func (s signature) block(i int) []byte { return s[sha256.Size+i*blockHashSize:][:blockHashSize] }

// sign returns the signature of a full-sized chunk, without the ID.
func sign(data []byte) signature {
	s := make(signature, signatureSize)
	for i := range chunkBlocks {
		hash := sha256.Sum256(data[i*blockSize:][:blockSize])
		copy(s.block(i), hash[:])
	}
	return s
}

// patchLimit returns the maximum number of blocks in a patch on a base. It varies, so that the chunks of an evenly
// written volume do not all need a new base in the same backup.
func patchLimit(base chunkID) int { return minPatchLimit + int(base[0])%(maxPatchLimit-minPatchLimit) }

// makePatch returns the patch that turns a base into data. ok is false if too many blocks differ.
func makePatch(data []byte, now, base signature) (patch []byte, ok bool) {
	patch = make([]byte, patchHeaderSize)
	for i := range chunkBlocks {
		if bytes.Equal(now.block(i), base.block(i)) {
			continue
		}
		if len(patch)/blockSize == patchLimit(base.id()) {
			return nil, false
		}
		patch[i/8] |= 1 << (i % 8)
		patch = append(patch, data[i*blockSize:][:blockSize]...)
	}
	return patch, true
}

// applyPatch changes a base in place, and reports whether the patch is valid.
func applyPatch(base, patch []byte) bool {
	if len(patch) < patchHeaderSize || len(base) != ChunkSize {
		return false
	}
	blocks := patch[patchHeaderSize:]
	for i := range chunkBlocks {
		if patch[i/8]&(1<<(i%8)) == 0 {
			continue
		}
		if len(blocks) < blockSize {
			return false
		}
		blocks = blocks[copy(base[i*blockSize:], blocks[:blockSize]):]
	}
	return len(blocks) == 0
}

// groupWriter stores the chunks of one group. Its methods are safe for concurrent use on different chunks.
type groupWriter struct {
	*Writer
	source Source
	start  int64 // the offset of the page
	// page is being written, and old is its counterpart in the source's base.
	page, old page
	// signatures returns the signatures of the group, which start as those of the old page.
	signatures func() []byte
	signed     atomic.Bool // a signature has changed
}

// writeGroup stores the chunks and the signatures of the group with the given number in a page.
func (w *Writer) writeGroup(ctx context.Context, s Source, start int64, p, old page, number int) error {
	g := &groupWriter{Writer: w, source: s, start: start, page: p, old: old}
	stored := old.signatures.at(number)
	g.signatures = sync.OnceValue(func() []byte {
		all := make([]byte, groupChunks*signatureSize)
		if _, err := w.repo.readChunk(ctx, w.scope, stored, all); err != nil {
			clear(all) // Without signatures, changed chunks are stored whole.
		}
		return all
	})
	first := number * groupChunks
	err := parallel(ctx, min(groupChunks, p.chunks.len()-first), func(ctx context.Context, i int) error {
		return g.writeChunk(ctx, first+i)
	})
	if err != nil || !w.patches {
		return err
	}
	usable := false
	if !g.signed.Load() {
		usable, err = w.inherit(ctx, stored)
	}
	if err == nil && !usable {
		stored, err = w.store(ctx, g.signatures())
	}
	p.signatures.set(number, stored)
	return err
}

// writeChunk fills entry i of the page.
func (g *groupWriter) writeChunk(ctx context.Context, i int) error {
	off := g.start + int64(i)*ChunkSize
	if !g.source.Data.Has(off) {
		return nil
	}
	if i < g.old.chunks.len() && g.source.unchanged(off) {
		if ok, err := g.inherit(ctx, g.old.chunks.at(i), g.old.patches.at(i)); ok || err != nil {
			g.page.chunks.set(i, g.old.chunks.at(i))
			g.page.patches.set(i, g.old.patches.at(i))
			return err
		}
	}
	buf := g.repo.buffers.Get().(*buffer)
	defer g.repo.buffers.Put(buf)
	data := buf[:min(ChunkSize, g.source.Size-off)]
	if err := g.source.Read(ctx, data, off); err != nil {
		return err
	}
	g.read.Add(uint64(len(data)))
	id, patch, err := g.storeChanged(ctx, i, data)
	g.page.chunks.set(i, id)
	g.page.patches.set(i, patch)
	return err
}

// storeChanged stores the data of entry i as a patch if it can, and otherwise as a new base.
func (g *groupWriter) storeChanged(ctx context.Context, i int, data []byte) (id, patchID chunkID, err error) {
	if !g.patches || len(data) < ChunkSize || isZeros(data) {
		id, err = g.store(ctx, data)
		return id, patchID, err
	}
	now, base := sign(data), signature(g.signatures()[i%groupChunks*signatureSize:][:signatureSize])
	if patch, ok := makePatch(data, now, base); ok && base.id() == g.old.chunks.at(i) {
		switch usable, err := g.inherit(ctx, base.id()); {
		case err != nil:
			return id, patchID, err
		case usable:
			patchID, err = g.store(ctx, patch)
			return base.id(), patchID, err
		}
	}
	id, err = g.store(ctx, data)
	copy(now, id[:])
	copy(base, now)
	g.signed.Store(true)
	return id, patchID, err
}
