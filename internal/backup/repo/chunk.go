package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/backup/backend"
)

// ChunkSize is the size of a chunk in bytes. Only the last chunk of a blob is shorter.
const ChunkSize = 1 << 20

// The first byte of a chunk's plaintext gives the encoding of the rest.
const (
	encodingRaw  = 0
	encodingZstd = 1
)

// buffer can hold a chunk in any of its forms.
type buffer [ChunkSize + 4096]byte

// chunkID is the keyed hash of a chunk's content. The zero value stands for a chunk of zeros, which
// is not stored.
type chunkID [sha256.Size]byte

func (id chunkID) isZero() bool { return id == chunkID{} }

// maxCopies is the number of object names that are available for one chunk.
const maxCopies = 16

// chunkCopy identifies a stored copy of a chunk. A chunk normally has only copy 0. If that copy is
// damaged or about to be pruned, a backup stores the next one, and so never overwrites an object.
type chunkCopy struct {
	id     chunkID
	number uint8
}

func (c chunkCopy) name() string {
	return fmt.Sprintf("%s/%02x/%x.%x", chunksDir, c.id[0], c.id, c.number)
}

// parseCopy is the inverse of chunkCopy.name.
func parseCopy(name string) (c chunkCopy, ok bool) {
	raw, err := hex.DecodeString(strings.Replace(path.Base(name), ".", "0", 1))
	if err != nil || len(raw) != len(c.id)+1 {
		return c, false
	}
	c = chunkCopy{chunkID(raw), raw[len(c.id)]}
	return c, c.name() == name
}

// tag abbreviates a copy to 8 bytes, so that large sets fit in memory. A collision can only cause an
// unused chunk to be kept, or an extra copy to be uploaded.
func (c chunkCopy) tag() uint64 { return c.id.tag() | uint64(c.number) }

// tag returns the tag of the chunk's first copy.
func (id chunkID) tag() uint64 { return binary.BigEndian.Uint64(id[:]) &^ 0xff }

// tagSet is a sorted list of tags.
type tagSet []uint64

// maxTags is the maximum number of tags in one object.
const maxTags = 1 << 22

func newTagSet(tags []uint64) tagSet {
	slices.Sort(tags)
	return slices.Compact(tags)
}

func (s tagSet) has(c chunkCopy) bool {
	_, found := slices.BinarySearch(s, c.tag())
	return found
}

// hasAnyCopy reports whether the set has any copy of a chunk.
func (s tagSet) hasAnyCopy(id chunkID) bool {
	i, _ := slices.BinarySearch(s, id.tag())
	return i < len(s) && s[i]-id.tag() < maxCopies
}

// storeTags writes at most maxTags tags to a new object in dir, and returns the object's name.
func (r *Repository) storeTags(ctx context.Context, dir string, tags tagSet) (string, error) {
	name := dir + "/" + rand.Text()
	return name, r.backend.Put(ctx, name, r.sealed(name, must(binary.Append(nil, binary.BigEndian, []uint64(tags)))))
}

// loadTags returns the union of the tag lists in dir.
func (r *Repository) loadTags(ctx context.Context, dir string) (tagSet, error) {
	objects, err := r.objects(ctx, dir)
	if err != nil {
		return nil, err
	}
	var tags []uint64
	for _, o := range objects {
		data, err := r.load(ctx, o.Name, 8*maxTags, nil)
		switch {
		case errors.Is(err, fs.ErrNotExist): // The prune has just finished.
		case errors.Is(err, ErrDamaged) && dir == damageDir: // The next verification writes the list again.
		case errors.Is(err, ErrDamaged):
			return nil, fmt.Errorf("%w: delete this object while no prune is running", err)
		case err != nil:
			return nil, err
		}
		for ; len(data) >= 8; data = data[8:] {
			tags = append(tags, binary.BigEndian.Uint64(data))
		}
	}
	return newTagSet(tags), nil
}

// listCopies returns up to limit of the stored copies.
func (r *Repository) listCopies(ctx context.Context, limit int) (tagSet, error) {
	var tags []uint64
	err := r.backend.List(ctx, chunksDir, func(o backend.Object) error {
		if limit--; limit < 0 {
			return fs.SkipAll
		}
		if c, ok := parseCopy(o.Name); ok && o.Size > sealOverhead {
			tags = append(tags, c.tag())
		}
		return nil
	})
	if err != nil && limit >= 0 {
		return nil, fmt.Errorf("list %s: %w", chunksDir, err)
	}
	return newTagSet(tags), nil
}

func isZeros(data []byte) bool {
	return len(data) == 0 || data[0] == 0 && bytes.Equal(data[1:], data[:len(data)-1])
}

// encodeChunk compresses and encrypts a chunk into buf.
func (r *Repository) encodeChunk(c chunkCopy, data []byte, buf *buffer) []byte {
	object := r.encoder.EncodeAll(data, append(buf[:saltSize], encodingZstd))
	if len(object) > saltSize+len(data) {
		object = append(append(buf[:saltSize], encodingRaw), data...)
	}
	return r.key.seal(c.name(), object)
}

// readChunk fills p, which must have the chunk's length, from the first intact copy. It also returns
// the corrupt copies that it has skipped.
func (r *Repository) readChunk(ctx context.Context, scope string, id chunkID, p []byte) (corrupt []chunkCopy, err error) {
	if id.isZero() {
		clear(p)
		return nil, nil
	}
	data, corrupt, err := r.readUpTo(ctx, scope, id, p)
	if err == nil && len(data) != len(p) {
		err = damagedf("%s is too short", chunkCopy{id: id}.name())
	}
	return corrupt, err
}

// readUpTo is like readChunk for a stored chunk that may be shorter than p. It returns the part of p that it has filled.
func (r *Repository) readUpTo(ctx context.Context, scope string, id chunkID, p []byte) (_ []byte, corrupt []chunkCopy, _ error) {
	var damage error
	for number := range uint8(maxCopies) {
		c := chunkCopy{id, number}
		switch n, err := r.readCopy(ctx, scope, c, p); {
		case errors.Is(err, ErrDamaged):
			corrupt, damage = append(corrupt, c), err
		case !errors.Is(err, fs.ErrNotExist):
			return p[:n], corrupt, err
		}
	}
	// An unmounted directory must not be mistaken for the loss of every chunk.
	return nil, corrupt, cmp.Or(r.checkKey(ctx), damage, damagedf("%s is missing", chunkCopy{id: id}.name()))
}

func (r *Repository) readCopy(ctx context.Context, scope string, c chunkCopy, p []byte) (int, error) {
	buf := r.buffers.Get().(*buffer)
	defer r.buffers.Put(buf)
	plaintext, err := r.load(ctx, c.name(), 1+ChunkSize, buf[:0])
	if err != nil {
		return 0, err
	}
	// The hash is checked although the object is authentic, because a compromised cluster has the key.
	n, ok := r.decompress(plaintext, p)
	if !ok || r.key.chunkID(scope, p[:n]) != c.id {
		return 0, damagedf("%s does not match its ID", c.name())
	}
	return n, nil
}

// decompress decodes a chunk's plaintext into p, and reports whether the result fits.
func (r *Repository) decompress(plaintext, p []byte) (n int, ok bool) {
	if len(plaintext) == 0 {
		return 0, false
	}
	switch payload := plaintext[1:]; plaintext[0] {
	case encodingRaw:
		return copy(p, payload), len(payload) <= len(p)
	case encodingZstd:
		// The decoder is much faster if it may write past the end of the chunk.
		buf := r.buffers.Get().(*buffer)
		defer r.buffers.Put(buf)
		data, err := r.decoder.DecodeAll(payload, buf[:0])
		return copy(p, data), err == nil && len(data) <= len(p)
	}
	return 0, false
}
