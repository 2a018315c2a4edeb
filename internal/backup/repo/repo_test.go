package repo

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/memory"
)

// failer is the part of testing.T that rapid.T also has.
type failer interface {
	Helper()
	Fatalf(format string, args ...any)
	Context() context.Context
}

func check(t failer, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}

func newRepository(t failer) (*Repository, *memory.Backend) {
	b := &memory.Backend{}
	r, err := Create(t.Context(), b, Key{1})
	check(t, err)
	return r, b
}

func newID() string { return strings.ToLower(ulid.Make().String()) }

func randomData(seed byte, size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(data)
	return data
}

func sourceOf(data []byte) Source {
	return Source{Size: int64(len(data)), Read: func(_ context.Context, p []byte, off int64) error {
		copy(p, data[off:])
		return nil
	}}
}

// backUp stores one item for each source. A source with a Changed bitmap is based on the parent's item
// in the same position.
func backUp(ctx context.Context, r *Repository, id string, o WriteOptions, sources ...Source) (*argonv1.Backup, error) {
	s, err := r.Begin(ctx, id)
	if err != nil {
		return nil, err
	}
	defer s.Close(ctx)
	w, err := s.NewWriter(ctx, o)
	if err != nil {
		return nil, err
	}
	b := &argonv1.Backup{}
	for i, source := range sources {
		if w.Parent() != nil {
			source.Base = w.Parent().GetItems()[i].GetBlob()
		}
		blob, err := w.WriteBlob(ctx, source)
		if err != nil {
			return nil, err
		}
		b.Items = append(b.Items, &argonv1.BackupItem{Name: "disk", Blob: blob})
	}
	return b, w.Commit(ctx, b, &catalogv1.BackupDefinition{})
}

// incremental backs up data, of which only the chunks with the given numbers differ from the parent.
func incremental(t failer, r *Repository, parent *argonv1.Backup, data []byte, changed ...int64) *argonv1.Backup {
	t.Helper()
	source := sourceOf(data)
	source.Changed = NewBitmap(source.Size)
	for _, i := range changed {
		source.Changed.Set(i * ChunkSize)
	}
	b, err := backUp(t.Context(), r, newID(), WriteOptions{Parent: parent.GetId()}, source)
	check(t, err)
	return b
}

func readItem(ctx context.Context, r *Repository, item *argonv1.BackupItem) ([]byte, error) {
	blob, err := r.OpenBlob(ctx, item.GetBlob())
	if err != nil {
		return nil, err
	}
	return io.ReadAll(blob.Reader(ctx))
}

func expectContent(t failer, r *Repository, b *argonv1.Backup, want ...[]byte) {
	t.Helper()
	for i, item := range b.GetItems() {
		if got, err := readItem(t.Context(), r, item); err != nil || !bytes.Equal(got, want[i]) {
			t.Fatalf("item %d of backup %s does not restore: %v", i, b.GetId(), err)
		}
	}
}

func flipBit(t failer, b backend.Backend, name string) {
	t.Helper()
	data, err := b.Get(t.Context(), name, math.MaxInt, nil)
	check(t, err)
	data[len(data)/2] ^= 1
	check(t, b.Put(t.Context(), name, data))
}

func verify(t failer, r *Repository) VerifyResult {
	t.Helper()
	result, err := r.Verify(t.Context(), VerifyOptions{Progress: func(_, _ int64) {}})
	check(t, errors.Join(err, result.RecordErr))
	return result
}

func TestIncrementalBackupIsIndependent(t *testing.T) {
	r, _ := newRepository(t)
	data := slices.Concat(randomData(1, ChunkSize), make([]byte, ChunkSize), bytes.Repeat([]byte("text"), ChunkSize/4), randomData(2, 100))
	first := incremental(t, r, nil, data)
	if got := first.GetUploadedBytes(); got > ChunkSize+signatureSize+4096 {
		t.Errorf("uploaded %d bytes, want about one incompressible chunk", got)
	}
	grown := append(slices.Clone(data), randomData(3, ChunkSize)...)
	copy(grown, randomData(4, ChunkSize))
	second := incremental(t, r, first, grown, 0)
	if got, want := second.GetReadBytes(), uint64(2*ChunkSize+100); got != want {
		t.Errorf("read %d bytes, want %d: the changed chunk, the one that has grown, and the new one", got, want)
	}
	expectContent(t, r, first, data)
	result, err := r.Prune(t.Context(), PruneOptions{Remove: []string{first.GetId()}})
	if check(t, err); result.FreedBytes < ChunkSize || result.FreedBytes > ChunkSize+signatureSize+4096 {
		t.Errorf("freed %d bytes, want about one chunk", result.FreedBytes)
	}
	expectContent(t, r, second, grown)
}

func TestSparseBlob(t *testing.T) {
	r, _ := newRepository(t)
	offsets := []int64{0, pageSpan - ChunkSize, pageSpan, 1<<40 - ChunkSize}
	source := Source{Size: 1 << 40, Data: NewBitmap(1 << 40), Read: func(_ context.Context, p []byte, off int64) error {
		clear(p)
		binary.BigEndian.PutUint64(p, uint64(off)+1)
		return nil
	}}
	for _, off := range offsets {
		source.Data.Set(off)
	}
	b, err := backUp(t.Context(), r, newID(), WriteOptions{}, source)
	check(t, err)
	blob, err := r.OpenBlob(t.Context(), b.GetItems()[0].GetBlob())
	check(t, err)
	var chunks atomic.Int64
	check(t, blob.Each(t.Context(), func(off int64, data []byte, damage error) error {
		if chunks.Add(1); binary.BigEndian.Uint64(data) != uint64(off)+1 {
			t.Errorf("wrong data at offset %d", off)
		}
		return damage
	}))
	if int(chunks.Load()) != len(offsets) {
		t.Errorf("got %d chunks, want %d", chunks.Load(), len(offsets))
	}
}

func TestDeduplicationStaysInScope(t *testing.T) {
	r, _ := newRepository(t)
	for i, scope := range []string{"a", "a", "b"} {
		b, err := backUp(t.Context(), r, newID(), WriteOptions{Scope: scope}, sourceOf(randomData(1, 1000)))
		if check(t, err); (b.GetUploadedBytes() == 0) != (i == 1) {
			t.Errorf("backup %d in scope %s uploaded %d bytes", i, scope, b.GetUploadedBytes())
		}
	}
}

func TestWriteStream(t *testing.T) {
	r, _ := newRepository(t)
	s, err := r.Begin(t.Context(), newID())
	check(t, err)
	defer s.Close(t.Context())
	w, err := s.NewWriter(t.Context(), WriteOptions{})
	check(t, err)
	for _, size := range []int{0, 1, ChunkSize, 2*ChunkSize + 1} {
		blob, err := w.WriteStream(t.Context(), iotest.HalfReader(bytes.NewReader(randomData(1, size))))
		check(t, err)
		expectContent(t, r, &argonv1.Backup{Items: []*argonv1.BackupItem{{Blob: blob}}}, randomData(1, size))
	}
	if _, err := w.WriteStream(t.Context(), io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF))); err == nil {
		t.Error("a truncated stream was stored")
	}
}

func TestNextBackupRepairsDamage(t *testing.T) {
	data := randomData(1, 3*ChunkSize)
	victim, other := chunkCopy{id: Key{1}.chunkID("", data[ChunkSize:2*ChunkSize])}, chunkCopy{id: Key{1}.chunkID("", data[:ChunkSize])}
	for name, damage := range map[string]func(*testing.T, *Repository){
		"flipped bit": func(t *testing.T, r *Repository) { flipBit(t, r.backend, victim.name()) },
		"missing":     func(t *testing.T, r *Repository) { check(t, r.backend.Delete(t.Context(), victim.name())) },
		"empty":       func(t *testing.T, r *Repository) { check(t, r.backend.Put(t.Context(), victim.name(), nil)) },
		"substituted": func(t *testing.T, r *Repository) {
			check(t, r.backend.Put(t.Context(), victim.name(), r.encodeChunk(other, data[:ChunkSize], new(buffer))))
		},
		"forged with the key": func(t *testing.T, r *Repository) {
			check(t, r.backend.Put(t.Context(), victim.name(), r.encodeChunk(victim, data[:ChunkSize], new(buffer))))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, _ := newRepository(t)
			first := incremental(t, r, nil, data)
			damage(t, r)
			if _, err := readItem(t.Context(), r, first.GetItems()[0]); !errors.Is(err, ErrDamaged) {
				t.Fatalf("read: %v, want damage", err)
			}
			if got := fmt.Sprint(verify(t, r).Damaged[first.GetId()]); !strings.Contains(got, "disk: bytes 1048576-2097151") {
				t.Errorf("verification reported %q", got)
			}
			second := incremental(t, r, first, data)
			if third := incremental(t, r, second, data); second.GetReadBytes() != ChunkSize || third.GetReadBytes() != 0 {
				t.Errorf("the next backups read %d and %d bytes, want one chunk and none", second.GetReadBytes(), third.GetReadBytes())
			}
			_, err := r.Prune(t.Context(), PruneOptions{})
			check(t, err)
			if expectContent(t, r, first, data); len(verify(t, r).Damaged) > 0 {
				t.Error("the damage remains")
			}
		})
	}
}

func TestPruneSparesUnreadableBackups(t *testing.T) {
	for name, object := range map[string]func(*argonv1.Backup) string{
		"manifest": func(b *argonv1.Backup) string { return manifestName(b.GetId()) },
		"index": func(b *argonv1.Backup) string {
			return chunkCopy{id: chunkID(b.GetItems()[0].GetBlob().GetRoot())}.name()
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, store := newRepository(t)
			data := randomData(1, 1000)
			b := incremental(t, r, nil, data)
			flipBit(t, store, object(b))
			if _, err := r.Prune(t.Context(), PruneOptions{}); !errors.Is(err, ErrDamaged) {
				t.Errorf("prune: %v, want damage", err)
			}
			expectContent(t, r, incremental(t, r, b, data), data)
		})
	}
}

func TestOpen(t *testing.T) {
	r, store := newRepository(t)
	expect := func(what string, b backend.Backend, key Key, want error) {
		t.Helper()
		if _, err := Open(t.Context(), b, key); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", what, err, want)
		}
	}
	expect("empty location", &memory.Backend{}, r.key, ErrNoRepository)
	expect("wrong key", store, NewKey(), ErrWrongKey)
	incremental(t, r, nil, []byte("data"))
	check(t, store.Delete(t.Context(), configName))
	expect("lost config", store, r.key, nil)
	expect("lost config and wrong key", store, NewKey(), ErrWrongKey)
}

func TestParseKey(t *testing.T) {
	text := Key{1, 2, 3}.Encode()
	if got, err := ParseKey(" " + strings.ToLower(text) + "\n"); err != nil || got != (Key{1, 2, 3}) {
		t.Errorf("ParseKey(%q) = %x, %v", text, got, err)
	}
	for _, bad := range []string{"", text[:len(text)-1], text[7:], text[:20] + "B" + text[21:]} {
		if _, err := ParseKey(bad); err == nil {
			t.Errorf("ParseKey(%q) succeeded", bad)
		}
	}
}

func TestExpiredSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := newRepository(t)
		s, err := r.Begin(t.Context(), newID())
		check(t, err)
		w, err := s.NewWriter(t.Context(), WriteOptions{})
		check(t, err)
		_, err = w.WriteBlob(t.Context(), sourceOf([]byte("data")))
		check(t, err)
		frees := func() bool {
			result, err := r.Prune(t.Context(), PruneOptions{Wait: time.Minute})
			check(t, err)
			return result.FreedBytes > 0
		}
		time.Sleep(3 * SessionTimeout)
		for range 2 {
			if frees() {
				t.Error("pruned a long backup that sends heartbeats")
			}
		}
		s.Suspend()
		if time.Sleep(SessionTimeout); frees() || !frees() {
			t.Error("want the first prune to revoke the session, and the second to free its chunks")
		}
		if err := w.Commit(t.Context(), &argonv1.Backup{}, nil); !errors.Is(err, errRevoked) {
			t.Errorf("commit: %v, want %v", err, errRevoked)
		}
	})
}

// FuzzHostileIndex reads objects that someone with the key has forged.
func FuzzHostileIndex(f *testing.F) {
	r, _ := newRepository(f)
	f.Add([]byte{}, uint64(100), []byte{}, []byte{encodingRaw, 1})
	f.Add([]byte{0x5a, 0}, uint64(1<<63), bytes.Repeat([]byte{7}, 32), []byte{})
	f.Add([]byte{}, uint64(2*ChunkSize), bytes.Repeat([]byte{7}, 32), r.encoder.EncodeAll(make([]byte, 64*ChunkSize), []byte{encodingZstd}))
	f.Fuzz(func(t *testing.T, manifestTail []byte, size uint64, pageTail, chunk []byte) {
		ctx, id := t.Context(), newID()
		r.backend = &memory.Backend{}
		put := func(plaintext []byte) []byte {
			c := chunkCopy{id: r.key.chunkID("", plaintext[min(1, len(plaintext)):])}
			check(t, r.backend.Put(ctx, c.name(), r.sealed(c.name(), plaintext)))
			return c.id[:]
		}
		page := put(slices.Concat([]byte{encodingRaw}, put(chunk), pageTail))
		ref := &argonv1.BackupBlob{SizeBytes: size, Root: put(append([]byte{encodingRaw}, page...))}
		manifest := must(proto.Marshal(&argonv1.Backup{Id: id, Definition: ref, Items: []*argonv1.BackupItem{{Blob: ref}}}))
		check(t, r.backend.Put(ctx, manifestName(id), r.sealed(manifestName(id), append(manifest, manifestTail...))))
		b, err := r.Get(ctx, id)
		if err == nil {
			_, err = r.Definition(ctx, b)
			_, readErr := readItem(ctx, r, b.GetItems()[0])
			if readErr != nil && verify(t, r).Damaged[id] == nil {
				t.Errorf("verification missed: %v", readErr)
			}
			_, _ = r.Prune(ctx, PruneOptions{})
		}
		if err != nil && !errors.Is(err, ErrDamaged) {
			t.Errorf("got %v, want damage", err)
		}
	})
}

// TestDocumentedVector reads an object that another implementation of the format has written.
func TestDocumentedVector(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/backup-format.md")
	check(t, err)
	field := func(name string) string {
		return string(regexp.MustCompile(`(?m)^` + name + `: +(.*)`).FindSubmatch(page)[1])
	}
	r, store := newRepository(t)
	r.key, err = ParseKey(field("key"))
	check(t, errors.Join(err, store.Put(t.Context(), field("name"), must(hex.DecodeString(field("object"))))))
	_, err = r.readChunk(t.Context(), "default", r.key.chunkID("default", []byte("hello")), make([]byte, 5))
	if check(t, err); r.key.Fingerprint() != field("fingerprint") {
		t.Errorf("got fingerprint %s", r.key.Fingerprint())
	}
}
