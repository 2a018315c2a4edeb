package rootfs_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
)

const emptyXZ = "\xfd\x37\x7a\x58\x5a\x00\x00\x04\xe6\xd6\xb4\x46\x00\x00\x00\x00" +
	"\x1c\xdf\x44\x21\x1f\xb6\xf3\x7d\x01\x00\x00\x00\x00\x04\x59\x5a"

func TestUnpackStopsBombs(t *testing.T) {
	const limit = 100 << 10
	for name, layer := range map[string][]byte{
		"implied directories": tarOf(t, entry{strings.Repeat("d/", 100) + "f", ""}),
		"repeated root":       tarOf(t, slices.Repeat([]entry{{"./", ""}}, 1000)...),
		"xz without output":   append([]byte(emptyXZ), make([]byte, 2*limit)...), // The zeros are stream padding.
		"data after the end":  append(tarOf(t, entry{"f", ""}), make([]byte, 2*limit)...),
	} {
		if _, err := unpack(t, imageOf(t, layer), limit); !errors.Is(err, rootfs.ErrTooLarge) {
			t.Errorf("%s: got %v, want ErrTooLarge", name, err)
		}
	}
}

func TestUnpackLimitsZstdWindow(t *testing.T) {
	content := tarOf(t, entry{"f", "x"})
	for windowLog, accepted := range map[byte]bool{23: true, 28: false} {
		block := len(content)<<3 | 1 // the last block, not compressed
		frame := append([]byte{0x28, 0xb5, 0x2f, 0xfd, 0, (windowLog - 10) << 3, byte(block), byte(block >> 8), byte(block >> 16)}, content...)
		if _, err := unpack(t, imageOf(t, frame), 1<<20); (err == nil) != accepted || err != nil && !strings.Contains(err.Error(), "zstd window") {
			t.Errorf("window of 2^%d bytes: got error %v", windowLog, err)
		}
	}
}

func TestLoadStopsCompressionBomb(t *testing.T) {
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err := w.Write(tarOf(t, entry{"zeros", string(make([]byte, 1<<20))}))
	path := filepath.Join(t.TempDir(), "bomb.tar.gz")
	if err := errors.Join(err, w.Close(), os.WriteFile(path, compressed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := rootfs.Load(path, rootfs.LoadOptions{Spool: t.TempDir(), MaxSpoolBytes: 100 << 10}); !errors.Is(err, rootfs.ErrTooLarge) {
		t.Errorf("got %v, want ErrTooLarge", err)
	}
}

func TestLoadDecompressesOnce(t *testing.T) {
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	archive := tar.NewWriter(w)
	err := archive.WriteHeader(&tar.Header{Name: "\x28\xb5\x2f\xfd", Format: tar.FormatGNU}) // It starts like a zstd frame.
	path := filepath.Join(t.TempDir(), "twice.tar.gz")
	if err := errors.Join(err, archive.Close(), w.Close(), os.WriteFile(path, compressed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := rootfs.Load(path, rootfs.LoadOptions{Spool: t.TempDir()}); err == nil || !strings.Contains(err.Error(), "compressed twice") {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestUnpackStopsEndlessLookups(t *testing.T) {
	deep := strings.Repeat("d/", 200)
	entries := []entry{{deep + "a/", ""}, {deep + "l9/", ""}}
	for i := range 9 {
		entries = append(entries, entry{fmt.Sprintf("%sl%d -> %sl%d", deep, i, strings.Repeat("a/../", 800), i+1), ""})
	}
	entries = append(entries, entry{deep + "l0/x/f", ""}, entry{deep + "l0/y/f", ""})
	if _, err := unpack(t, imageOf(t, tarOf(t, entries...)), ampleLimit); err == nil {
		t.Error("the image was unpacked")
	}
}

func TestUnpackStopsManyFilesInADeepDirectory(t *testing.T) {
	for depth, ok := range map[int]bool{50: true, 900: false} {
		var entries []entry
		for i := range 200 {
			entries = append(entries, entry{fmt.Sprint(strings.Repeat("d/", depth), i), ""})
		}
		if _, err := unpack(t, imageOf(t, tarOf(t, entries...)), ampleLimit); (err == nil) != ok {
			t.Errorf("depth %d: got %v", depth, err)
		}
	}
}
