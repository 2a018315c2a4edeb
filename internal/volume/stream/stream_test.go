package stream

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// memory is an in-memory snapshot with a generation stamp for each region.
type memory struct {
	data   []byte
	stamps []uint64
}

func newMemory(size int64) *memory {
	return &memory{make([]byte, size), make([]uint64, (size+MaxData-1)/MaxData)}
}

func (m *memory) write(off int64, p []byte, generation uint64) {
	copy(m.data[off:], p)
	for i := off / MaxData; i <= (off+int64(len(p))-1)/MaxData; i++ {
		m.stamps[i] = generation
	}
}

func (m *memory) ReadAt(p []byte, off int64) error { copy(p, m.data[off:]); return nil }

func (m *memory) Changed(since uint64, off, n, grain int64, bits []byte) error {
	for at := off; at < off+n; at += grain {
		if s := m.stamps[at/MaxData]; s != 0 && s >= since {
			bits[(at-off)/grain/8] |= 1 << ((at - off) / grain % 8)
		}
	}
	return nil
}

func header(size int64) Header {
	return Header{
		ClusterID: "C", VolumeID: "V", VolumeName: "db", Size: size, Taken: 12345,
		Snapshot: Point{3, 30, "tuesday"},
	}
}

// encodeStream returns the stream for a snapshot.
func encodeStream(t failer, h Header, m *memory) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := NewWriter(&b, h)
	if err != nil {
		t.Fatal(err)
	}
	last := int64(0)
	err = Walk(context.Background(), m, h.Size, h.Base.Generation, w, func(done int64) {
		if done < last || done > h.Size {
			t.Fatalf("progress from %d to %d of %d", last, done, h.Size)
		}
		last = done
	})
	if err := errors.Join(err, w.Close()); err != nil || last != h.Size {
		t.Fatalf("%v, %d done of %d", err, last, h.Size)
	}
	return b.Bytes()
}

// apply applies a stream to a base and returns the result.
func apply(base []byte, b []byte) (Header, []byte, error) {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return Header{}, nil, err
	}
	data := append(slices.Clone(base), make([]byte, max(0, r.Header().Size-int64(len(base))))...)
	for {
		rec, err := r.Next()
		switch {
		case errors.Is(err, io.EOF):
			return r.Header(), data, nil
		case err != nil:
			return Header{}, nil, err
		case rec.Data == nil:
			clear(data[rec.Off : rec.Off+rec.Len])
		default:
			copy(data[rec.Off:], rec.Data)
		}
	}
}

// drawWrites makes random writes, often of zeros.
func drawWrites(t *rapid.T, m *memory, generation uint64) {
	for range rapid.IntRange(0, 6).Draw(t, "writes") {
		off := rapid.Int64Range(0, int64(len(m.data))/512-1).Draw(t, "off") * 512
		n := min(rapid.Int64Range(1, 600).Draw(t, "sectors")*512, int64(len(m.data))-off)
		p := bytes.Repeat([]byte{rapid.SampledFrom([]byte{0, 1, 'x'}).Draw(t, "byte")}, int(n))
		m.write(off, p, generation)
	}
}

// Applying a full stream and then an incremental one to an empty volume reproduces any sequence of
// writes.
func TestRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		size := rapid.Int64Range(1, 7000).Draw(t, "sectors") * 512
		m := newMemory(size)
		drawWrites(t, m, 10)
		whole := header(size)
		whole.Snapshot = Point{2, 20, "monday"}
		h, first, err := apply(nil, encodeStream(t, whole, m))
		if err != nil || h != whole || !bytes.Equal(first, m.data) {
			t.Fatalf("full: %v, %v; equal: %v", h, err, bytes.Equal(first, m.data))
		}
		grown := size + rapid.Int64Range(0, 3000).Draw(t, "more")*512
		later := newMemory(grown)
		copy(later.data, m.data)
		copy(later.stamps, m.stamps)
		drawWrites(t, later, 25)
		diff := header(grown)
		diff.Base = whole.Snapshot
		b := encodeStream(t, diff, later)
		h, second, err := apply(first, b)
		if err != nil || h != diff || !bytes.Equal(second, later.data) {
			t.Fatalf("incremental: %v, %v; equal: %v", h, err, bytes.Equal(second, later.data))
		}
		if got, err := Verify(bytes.NewReader(b)); err != nil || got != diff {
			t.Fatalf("verify: %v, %v", got, err)
		}
	})
}

// failer is the common subset of testing.T, testing.F and rapid.T.
type failer interface {
	Helper()
	Fatal(args ...any)
	Fatalf(format string, args ...any)
}

// TestOffsets checks that each field is encoded at the offset given in
// docs/internals/replication.md.
func TestOffsets(t *testing.T) {
	h := header(2 * MaxData)
	h.Base = Point{2, 20, "monday"}
	var b bytes.Buffer
	w, err := NewWriter(&b, h)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(w.Zeros(512, 1024), w.Close()); err != nil {
		t.Fatal(err)
	}
	got, le := b.Bytes(), binary.LittleEndian
	for off, want := range map[int]string{0: "ARGONST1", 16: "C", 48: "V", 80: "db", 176: "tuesday", 240: "monday", 316: "\x02", 316 + 32: "\x03"} {
		if !strings.HasPrefix(string(got[off:]), want) {
			t.Errorf("at %d: %q, want %q", off, got[off:off+8], want)
		}
	}
	for off, want := range map[int]uint64{8: 316, 144: 2 * MaxData, 152: 2<<32 | 3, 160: 30, 168: 20, 304: 12345, 324: 512, 332: 1024, 348 + 4: 32 | (2*MaxData)<<32, 348 + 16: 1} {
		if have := le.Uint64(got[off:]); have != want {
			t.Errorf("at %d: %#x, want %#x", off, have, want)
		}
	}
	if len(got) != 316+32+32+32 {
		t.Errorf("stream length = %d", len(got))
	}
}

func TestDamage(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := header(3 << 20)
		h.Base = Point{2, 20, "monday"}
		m := newMemory(h.Size)
		m.write(0, bytes.Repeat([]byte{7}, 130<<10), 21)
		m.write(2<<20, bytes.Repeat([]byte{9}, 512), 22)
		b := encodeStream(t, h, m)
		at := rapid.IntRange(0, len(b)-1).Draw(t, "at")
		bad := slices.Clone(b)
		switch rapid.SampledFrom([]string{"flip", "cut", "drop", "repeat", "more"}).Draw(t, "how") {
		case "flip":
			bad[at] ^= byte(rapid.IntRange(1, 255).Draw(t, "bits"))
		case "cut":
			bad = bad[:at]
		case "drop":
			bad = slices.Delete(bad, at, min(at+rapid.IntRange(1, 70<<10).Draw(t, "n"), len(b)))
		case "repeat":
			bad = slices.Insert(bad, at, b[at:min(at+rapid.IntRange(1, 70<<10).Draw(t, "n"), len(b))]...)
		case "more":
			bad = append(bad, b[:at+1]...)
		}
		if bytes.Equal(bad, b) {
			t.Skip()
		}
		if _, err := Verify(bytes.NewReader(bad)); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrUnknown) {
			t.Fatalf("damaged stream was not rejected: %v", err)
		}
	})
}

// split splits a stream into its header and records.
func split(b []byte) (parts [][]byte) {
	parts, b = append(parts, b[:headerSize]), b[headerSize:]
	for len(b) > 0 {
		n := recordHeaderSize + int(uint32(b[4])|uint32(b[5])<<8|uint32(b[6])<<16|uint32(b[7])<<24)
		parts, b = append(parts, b[:n]), b[n:]
	}
	return parts
}

// A stream is rejected if a record comes from another stream, is out of order or is missing, even
// though each record is valid on its own.
func TestRecordsBelongTogether(t *testing.T) {
	h := header(4 << 20)
	m := newMemory(h.Size)
	for i := range int64(4) {
		m.write(i<<20, []byte{byte(i + 1)}, 5)
	}
	b := encodeStream(t, h, m)
	parts := split(b)
	if len(parts) != 6 {
		t.Fatalf("%d parts", len(parts))
	}
	m.write(1<<20, []byte{99}, 5)
	other := split(encodeStream(t, h, m))
	for name, p := range map[string][][]byte{
		"swapped records":  {parts[0], parts[2], parts[1], parts[3], parts[4], parts[5]},
		"missing record":   {parts[0], parts[1], parts[3], parts[4], parts[5]},
		"duplicate record": {parts[0], parts[1], parts[1], parts[2], parts[3], parts[4], parts[5]},
		"foreign record":   {parts[0], parts[1], other[2], parts[3], parts[4], parts[5]},
		"no end":           parts[:5],
		"only a header":    parts[:1],
		"nothing":          nil,
		"two streams":      append(slices.Clone(parts), parts...),
		"no records":       {parts[0], parts[5]},
		"foreign end":      {parts[0], parts[1], parts[2], parts[3], parts[4], other[5]},
		"foreign header":   {split(encodeStream(t, func() Header { o := h; o.VolumeName = "other"; return o }(), m))[0], parts[1], parts[2], parts[3], parts[4], parts[5]},
	} {
		if _, err := Verify(bytes.NewReader(slices.Concat(p...))); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := Verify(bytes.NewReader(slices.Concat(parts...))); err != nil {
		t.Errorf("reassembled stream: %v", err)
	}
}

// brokenReader returns an error instead of EOF.
type brokenReader struct{ io.Reader }

func (b brokenReader) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	if errors.Is(err, io.EOF) {
		err = errors.New("connection lost")
	}
	return n, err
}

func TestReadErrorIsNotDamage(t *testing.T) {
	h := header(1 << 20)
	b := encodeStream(t, h, newMemory(h.Size))
	if _, err := Verify(brokenReader{bytes.NewReader(b[:len(b)-1])}); errors.Is(err, ErrDamaged) || err == nil || !strings.Contains(err.Error(), "connection lost") {
		t.Errorf("got %v", err)
	}
}

func TestLaterVersions(t *testing.T) {
	h := header(1 << 20)
	b := h.marshal()
	b[12] = 1 // the encryption flag
	b = append(b[:len(b)-4], 1, 2, 3, 4)
	if _, err := NewReader(bytes.NewReader(b)); !errors.Is(err, ErrDamaged) {
		t.Errorf("flag with a wrong checksum: %v", err)
	}
	if _, err := NewReader(bytes.NewReader(withSum(b[:len(b)-4]))); !errors.Is(err, ErrUnknown) {
		t.Errorf("unknown flag: %v", err)
	}
	longer := h.marshal()
	longer = append(longer[:len(longer)-4], "something new"...)
	longer[8] = byte(len(longer) + 4)
	longer[9] = byte((len(longer) + 4) >> 8)
	r, err := NewReader(bytes.NewReader(withSum(longer)))
	if err != nil || r.Header() != h {
		t.Errorf("a longer header: %v", err)
	}
}

func TestWriterRejectsInvalidInput(t *testing.T) {
	for name, h := range map[string]Header{
		"no size":         {VolumeID: "V", Snapshot: Point{ID: 1}},
		"half a sector":   {VolumeID: "V", Snapshot: Point{ID: 1}, Size: 100},
		"no snapshot":     {VolumeID: "V", Size: 512},
		"long name":       {VolumeID: "V", Snapshot: Point{ID: 1, Name: strings.Repeat("x", 65)}, Size: 512},
		"wrong order":     {VolumeID: "V", Snapshot: Point{ID: 1}, Base: Point{ID: 1}, Size: 512},
		"base without ID": {VolumeID: "V", Snapshot: Point{ID: 1, Generation: 1}, Base: Point{Generation: 1}, Size: 512},
	} {
		if _, err := NewWriter(io.Discard, h); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	for name, off := range map[string][]int64{"out of order": {512, 0}, "twice": {0, 0}, "outside": {4096}, "odd": {7}} {
		w, err := NewWriter(io.Discard, header(4096))
		for _, o := range off {
			err = errors.Join(err, w.Data(o, make([]byte, 512)))
		}
		if err == nil || w.Close() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// FuzzReader checks that no input makes a Reader panic or return a record outside the volume, and
// that accepted input re-encodes to the same bytes.
func FuzzReader(f *testing.F) {
	for _, base := range []Point{{}, {1, 1, "x"}} {
		h := header(4096)
		h.Base = base
		m := newMemory(h.Size)
		m.write(512, []byte("hello"), 5)
		f.Add(encodeStream(f, h, m))
	}
	f.Add([]byte(magic))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := NewReader(bytes.NewReader(b))
		if err != nil {
			return
		}
		var again bytes.Buffer
		w, err := NewWriter(&again, r.Header())
		if err != nil {
			t.Fatalf("reader accepted a header that the writer rejects: %v", err)
		}
		for {
			rec, err := r.Next()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				return
			}
			if rec.Data == nil {
				err = w.Zeros(rec.Off, rec.Len)
			} else {
				err = w.Data(rec.Off, rec.Data)
			}
			if err != nil {
				t.Fatalf("record %d+%d: %v", rec.Off, rec.Len, err)
			}
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		if len(b) > 12 && b[8] == byte(headerSize&0xff) && !bytes.Equal(again.Bytes(), b) {
			t.Fatal(fmt.Sprint("re-encoded stream differs: ", len(b), again.Len()))
		}
	})
}

func withSum(b []byte) []byte {
	sum := crc32.Checksum(b, table)
	return append(slices.Clone(b), byte(sum), byte(sum>>8), byte(sum>>16), byte(sum>>24))
}
