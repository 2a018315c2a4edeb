package emptyfs

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// A blank disk gets a file system whole. One that was cut off on its way leaves the disk blank, so
// that it is made again.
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
	parts := map[int64]string{1080: "magic", 2*piece + 5: "table", size - 6: "end"}
	for at, text := range parts {
		if _, err := made.WriteAt([]byte(text), at); err != nil {
			t.Fatal(err)
		}
	}
	pack, err := Pack(made)
	if err != nil || len(pack) > 64<<10 {
		t.Fatalf("it is packed in %d bytes, %v", len(pack), err)
	}
	if err := Unpack(pack[:len(pack)-20], disk); err == nil {
		t.Error("half a file system is taken for one")
	}
	if blank, err := Blank(disk); err != nil || !blank {
		t.Errorf("after half a file system it is blank: %v, %v", blank, err)
	}
	if err := Unpack(pack, disk); err != nil {
		t.Fatal(err)
	}
	if blank, err := Blank(disk); err != nil || blank {
		t.Errorf("with a file system it is blank: %v, %v", blank, err)
	}
	for at, text := range parts {
		got := make([]byte, len(text))
		if _, err := disk.ReadAt(got, at); err != nil || !bytes.Equal(got, []byte(text)) {
			t.Errorf("at %d there is %q, %v, want %q", at, got, err, text)
		}
	}
}
