package tpm

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"strings"
	"testing"
)

// volume is an in-memory device. If its writeLimit field is not 0, it truncates each write to that
// many bytes.
type volume struct {
	data       []byte
	writeLimit int
}

func (v *volume) Flush() error                            { return nil }
func (v *volume) ReadAt(p []byte, off int64) (int, error) { return copy(p, v.data[off:]), nil }

func (v *volume) WriteAt(p []byte, off int64) (int, error) {
	return copy(v.data[off:], p[:cmp.Or(v.writeLimit, len(p))]), nil
}

func TestTornWrite(t *testing.T) {
	v := &volume{data: make([]byte, VolumeBytes)}
	var want []byte
	for i, takes := range []int{sectorBytes, 0, sectorBytes, sectorBytes, 0, 0, sectorBytes} {
		state := bytes.Repeat([]byte{byte(i + 1)}, 3000)
		if v.writeLimit = takes; takes == 0 {
			want = state
		}
		if err := WriteState(v, state); err != nil {
			t.Fatal(err)
		}
		if got, _, err := ReadState(v); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("after write %d: %.4x, %v; want %.4x", i, got, err, want)
		}
	}
	v.data[halfBytes+stateAt]++
	if _, _, err := ReadState(v); !errors.Is(err, errInvalidState) {
		t.Errorf("read with no intact state: got error %v", err)
	}
}

func TestResponseFollowsSave(t *testing.T) {
	type end struct {
		io.Reader
		io.Writer
	}
	var received strings.Builder
	before := "not saved"
	_ = relay(end{strings.NewReader("command"), &received}, end{strings.NewReader("answer"), io.Discard}, func() error {
		before = received.String()
		return nil
	})
	if before != "" || received.String() != "answer" {
		t.Errorf("guest had received %q at save time and %q at the end", before, received.String())
	}
}

func FuzzRead(f *testing.F) {
	f.Add(bytes.Repeat([]byte{0xff}, stateAt))
	f.Fuzz(func(t *testing.T, data []byte) { _, _, _ = ReadState(&volume{data: data}) })
}
