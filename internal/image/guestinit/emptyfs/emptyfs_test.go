package emptyfs

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// Unpack writes a complete file system to a blank disk. If the packed file system is truncated, the
// disk stays blank, so that it is formatted again.
func TestPack(t *testing.T) {
	open := func(name string, size int64) *os.File {
		t.Helper()
		f, err := os.Create(filepath.Join(t.TempDir(), name))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close() })
		if err := f.Truncate(size); err != nil {
			t.Fatal(err)
		}
		return f
	}
	const size = 1 << 40
	made, disk := open("made", size), open("disk", size)
	parts := map[int64]string{1080: "magic", 2*chunkSize + 5: "table", size - 6: "end"}
	for at, text := range parts {
		if _, err := made.WriteAt([]byte(text), at); err != nil {
			t.Fatal(err)
		}
	}
	pack, err := Pack(made)
	if err != nil || len(pack) > 64<<10 {
		t.Fatalf("pack has %d bytes, error %v", len(pack), err)
	}
	if err := Unpack(pack[:len(pack)-20], disk); err == nil {
		t.Error("Unpack accepted a truncated pack")
	}
	if blank, err := Blank(disk); err != nil || !blank {
		t.Errorf("after a truncated pack: Blank() = %v, %v; want true", blank, err)
	}
	if err := Unpack(pack, disk); err != nil {
		t.Fatal(err)
	}
	if blank, err := Blank(disk); err != nil || blank {
		t.Errorf("after a complete pack: Blank() = %v, %v; want false", blank, err)
	}
	for at, text := range parts {
		got := make([]byte, len(text))
		if _, err := disk.ReadAt(got, at); err != nil || !bytes.Equal(got, []byte(text)) {
			t.Errorf("at offset %d: got %q, %v; want %q", at, got, err, text)
		}
	}
}
