package wire

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/volume"
)

func TestHeaderRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := Header{
			Verb:       Verb(rapid.IntRange(int(Read), int(lastVerb)).Draw(t, "verb")),
			FUA:        rapid.Bool().Draw(t, "fua"),
			Status:     Status(rapid.IntRange(0, int(lastStatus)).Draw(t, "status")),
			ID:         rapid.Uint64().Draw(t, "id"),
			Off:        rapid.Int64Min(0).Draw(t, "off"),
			Len:        rapid.Int64Min(0).Draw(t, "len"),
			Generation: rapid.Uint64().Draw(t, "generation"),
			Base:       rapid.Uint64().Draw(t, "base"),
			Snapshot:   rapid.Uint32().Draw(t, "snapshot"),
			Payload:    rapid.Uint32Max(volume.MaxRequest).Draw(t, "payload"),
		}
		b := make([]byte, HeaderSize)
		h.Put(b)
		got, err := ReadHeader(bytes.NewReader(b), make([]byte, HeaderSize))
		if err != nil || got != h {
			t.Fatalf("%+v decoded as %+v, %v", h, got, err)
		}
		// Any flipped bit is detected.
		b[rapid.IntRange(0, HeaderSize-1).Draw(t, "byte")] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
		if _, err := ParseHeader(b); !errors.Is(err, ErrFrame) {
			t.Fatalf("flipped bit was not detected: %v", err)
		}
	})
}

// TestHeaderOffsets checks the field offsets and the verb and status numbers given in
// docs/internals/replication.md.
func TestHeaderOffsets(t *testing.T) {
	b := make([]byte, HeaderSize)
	Header{Verb: Repair, FUA: true, Status: Damaged, ID: 0x11, Off: 0x22, Len: 0x33, Generation: 0x44, Base: 0x55, Snapshot: 0x66, Payload: 0x77}.Put(b)
	if string(b[:8]) != "ARR4\x0c\x01\x08\x00" {
		t.Errorf("header starts with %x", b[:8])
	}
	for off, want := range map[int]byte{8: 0x11, 16: 0x22, 24: 0x33, 32: 0x44, 40: 0x55, 48: 0x66, 52: 0x77} {
		if b[off] != want {
			t.Errorf("byte at offset %d = %#x, want %#x", off, b[off], want)
		}
	}
	g := Greeting{ClusterID: "cc", VolumeID: "v", ReplicaID: 2, Epoch: 3}.Marshal()
	if want := "\x02cc\x01v\x02\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00"; string(g) != want {
		t.Errorf("greeting = %x, want %x", g, want)
	}
	if verbs := []Verb{Read, Write, Flush, Changed, Sums, Resize, BeginSync, Close}; !slices.Equal(verbs, []Verb{2, 4, 9, 10, 11, 15, 16, 19}) {
		t.Errorf("verb numbers changed: %v", verbs)
	}
}

func TestHeaderLimits(t *testing.T) {
	for _, h := range []Header{
		{Verb: Write, Payload: volume.MaxRequest + 1},
		{Verb: Hello, Payload: MaxHello + 1},
		{Verb: lastVerb + 1},
		{Verb: 0},
		{Verb: Read, Status: lastStatus + 1},
		{Verb: Read, Off: -512},
		{Verb: Read, Len: -1},
	} {
		b := make([]byte, HeaderSize)
		h.Put(b)
		if _, err := ParseHeader(b); !errors.Is(err, ErrFrame) {
			t.Errorf("invalid header %+v was accepted: %v", h, err)
		}
	}
}

func FuzzParseHeader(f *testing.F) {
	b := make([]byte, HeaderSize)
	Header{Verb: Write, ID: 7, Off: 512, Len: 512, Payload: 512}.Put(b)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := ParseHeader(b)
		if err != nil {
			return
		}
		again := make([]byte, HeaderSize)
		h.Put(again)
		if !bytes.Equal(again, b[:HeaderSize]) {
			t.Errorf("%x decoded as %+v, which encodes as %x", b[:HeaderSize], h, again)
		}
	})
}

func FuzzParseGreeting(f *testing.F) {
	f.Add(Greeting{ClusterID: "c", VolumeID: "v", ReplicaID: 1, Epoch: 2}.Marshal())
	f.Add([]byte{200, 'x'})
	f.Add(Greeting{ClusterID: strings.Repeat("c", 255), VolumeID: strings.Repeat("v", 300)}.Marshal())
	f.Fuzz(func(t *testing.T, b []byte) {
		g, err := ParseGreeting(b)
		if err == nil && !bytes.Equal(g.Marshal(), b) {
			t.Errorf("%x decoded as %+v", b, g)
		}
	})
}

func FuzzParseInfo(f *testing.F) {
	f.Add(Info{Incarnation: 3, Health: 1}.Marshal())
	f.Fuzz(func(t *testing.T, b []byte) {
		i, err := ParseInfo(b)
		if err == nil && !bytes.Equal(i.Marshal(), b) {
			t.Errorf("%x decoded as %+v", b, i)
		}
	})
}

func FuzzParseSums(f *testing.F) {
	f.Add(AppendSums(nil, []Sum{{State: SumNew, Sum: [16]byte{1, 2}}, {State: SumDiffers}}))
	f.Add([]byte{0})
	f.Fuzz(func(t *testing.T, b []byte) {
		sums, err := ParseSums(b)
		if err == nil && !bytes.Equal(AppendSums(nil, sums), b) {
			t.Errorf("%x decoded as %+v", b, sums)
		}
	})
}

// A range gets one checksum per Grain bytes. A shorter piece at the end of the range gets its own
// checksum.
func TestSumBytes(t *testing.T) {
	for n, want := range map[int64]int64{0: 0, 1: SumSize, Grain: SumSize, Grain + 1: 2 * SumSize} {
		if got := SumBytes(n); got != want {
			t.Errorf("got %d bytes of checksums for %d bytes, want %d", got, n, want)
		}
	}
}

// Errors from a remote replica are equivalent to those from a local one.
func TestErrors(t *testing.T) {
	for _, err := range []error{volume.ErrNoSpace, volume.ErrNoSnapshot, volume.ErrDamaged, ErrSessionOver} {
		status := StatusOf(fmt.Errorf("write 512 bytes: %w", err))
		if got := (Header{Status: status}).Err([]byte("write")); status == Broken || !errors.Is(got, err) || StatusOf(got) != status {
			t.Errorf("%v encoded as status %d, which decodes as %v", err, status, got)
		}
	}
	sealed := (*SealedError)(nil)
	if err := (Header{Status: StatusOf(&SealedError{Epoch: 7}), Generation: 7}).Err(nil); !errors.As(err, &sealed) || sealed.Epoch != 7 {
		t.Errorf("SealedError for epoch 7 decoded as %v", err)
	}
	if StatusOf(nil) != OK || StatusOf(errors.New("input/output error")) != Broken {
		t.Error("nil must map to OK and unknown errors to Broken")
	}
}
