package rootfs_test

import (
	"archive/tar"
	"bytes"
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/host"
)

func TestLongPathsAreRejected(t *testing.T) {
	long := strings.Repeat(strings.Repeat("d", 199)+"/", 11)
	errs := map[string]error{"archive": loadArchive(t, entry{long + long + "f", ""})}
	_, errs["layer"] = unpack(t, imageOf(t, tarOf(t, entry{long + long + "f", ""})), ampleLimit)
	_, errs["symlink"] = unpack(t, imageOf(t, tarOf(t, entry{"l -> " + long, ""}, entry{"l/" + long + "f", ""})), ampleLimit)
	for name, err := range errs {
		if err == nil || !strings.Contains(err.Error(), "longer than 4096 bytes") || len(err.Error()) > 1000 {
			t.Errorf("%s: got %.300v, want a short error about the path's length", name, err)
		}
	}
}

func TestDockerArchiveLinksAreLimited(t *testing.T) {
	files := []entry{
		{"manifest.json", `[{"Config":"config","Layers":["0"]}]`},
		{"config", `{"rootfs":{"type":"layers","diff_ids":["sha256:` + strings.Repeat("0", 64) + `"]}}`},
		{"300", string(tarOf(t, entry{"f", ""}))},
	}
	for i := range 300 {
		files = append(files, entry{fmt.Sprintf("%d -> %d", i, i+1), ""})
	}
	if err := loadArchive(t, files...); !errors.Is(err, rootfs.ErrMetadataTooLarge) {
		t.Errorf("got %v, want ErrMetadataTooLarge", err)
	}
}

func TestDockerArchiveWithSparseFileIsRejected(t *testing.T) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	// Package tar does not write sparse files, so the records get their real names afterwards.
	hole := map[string]string{"GNU_sparse.size": "1000000", "GNU_sparse.numblocks": "1", "GNU_sparse.map": "0,0"}
	err := errors.Join(w.WriteHeader(&tar.Header{Name: "layer", PAXRecords: hole}), w.WriteHeader(&tar.Header{Name: "manifest.json"}), w.Close())
	path := filepath.Join(t.TempDir(), "image.tar")
	if err := errors.Join(err, os.WriteFile(path, bytes.ReplaceAll(b.Bytes(), []byte("GNU_"), []byte("GNU.")), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := rootfs.Load(path, rootfs.LoadOptions{}); err == nil || !strings.Contains(err.Error(), "sparse") {
		t.Errorf("got %v, want an error about the sparse file", err)
	}
}

// Every section of the test executable has the same long name. debug/elf would allocate a copy of
// that name for each section.
func TestLoadIgnoresSectionNames(t *testing.T) {
	const headerSize, sectionSize, sections, nameSize = 64, 64, 1000, 128 << 10
	var program bytes.Buffer
	for _, part := range []any{
		elf.Header64{
			Ident: [elf.EI_NIDENT]byte{0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), 1},
			Type:  uint16(elf.ET_EXEC), Machine: uint16(elf.EM_X86_64), Version: 1, Entry: 1,
			Shoff: headerSize + nameSize, Shentsize: sectionSize, Shnum: sections, Shstrndx: 1,
		},
		append(bytes.Repeat([]byte{'a'}, nameSize-1), 0),
		slices.Repeat([]elf.Section64{{Type: uint32(elf.SHT_STRTAB), Off: headerSize, Size: nameSize}}, sections),
	} {
		if err := binary.Write(&program, binary.LittleEndian, part); err != nil {
			t.Fatal(err)
		}
	}
	path := filepath.Join(t.TempDir(), "program")
	load := func(data []byte) error {
		if err := os.WriteFile(path, data, 0o700); err != nil {
			t.Fatal(err)
		}
		_, err := rootfs.Load(path, rootfs.LoadOptions{Architecture: "amd64"})
		return err
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := load(program.Bytes())
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err != nil || allocated > sections*nameSize/2 {
		t.Errorf("allocated %d bytes for a file of %d; error: %v", allocated, program.Len(), err)
	}
	if load(program.Bytes()[:program.Len()-1]) == nil {
		t.Error("a program with a truncated section table was accepted")
	}
}

// hookedImage is an image that calls a test hook while it is being unpacked.
type hookedImage struct {
	v1.Image
	during func()
}

func (s hookedImage) Layers() ([]v1.Layer, error) {
	s.during()
	return s.Image.Layers()
}

func TestSlowImageDoesNotBlockOthers(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	img, dir := imageOf(t, tarOf(t, entry{"a", "1"})), t.TempDir()
	slow := hookedImage{img, func() {
		if _, err := rootfs.Unpack(ctx, img, filepath.Join(dir, "other"), ampleLimit, nil); err != nil {
			t.Errorf("unpack another image: %v", err)
		}
	}}
	if _, err := rootfs.Unpack(t.Context(), slow, filepath.Join(dir, "slow"), ampleLimit, nil); err != nil {
		t.Error(err)
	}
}

func TestUnpackDiscardsInterruptedAttempt(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "image")
	if err := os.MkdirAll(dir+".part/root/stale", 0o755); err != nil {
		t.Fatal(err)
	}
	tree, err := rootfs.Unpack(t.Context(), imageOf(t, tarOf(t, entry{"a", "1"})), dir, ampleLimit, nil)
	if err != nil {
		t.Fatal(err)
	}
	if files := list(t, tree.Root); len(files) != 1 {
		t.Errorf("got %q, want only a", files)
	}
}

// Go's tar reader returns a file name that shares memory with all other records of its PAX header.
// Retaining even a short name would therefore retain the whole header.
func TestLoadDoesNotRetainTarHeaders(t *testing.T) {
	const files, padding = 64, 512 << 10
	b := blobs{}
	path := filepath.Join(t.TempDir(), "image.tar")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	w := tar.NewWriter(f)
	for i := range files {
		err = errors.Join(err, w.WriteHeader(&tar.Header{Name: fmt.Sprint("ü", i), PAXRecords: map[string]string{"comment": strings.Repeat("x", padding)}}))
	}
	err = errors.Join(err, w.Flush())
	_, writeErr := f.Write(tarOf(t, b.layout(b.add(types.OCIManifestSchema1, b.manifest("{}", 0)))...))
	if err := errors.Join(err, writeErr, f.Close()); err != nil {
		t.Fatal(err)
	}
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	img, err := rootfs.Load(path, rootfs.LoadOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer img.Close()
	if retained := heap() - before; retained > files*padding/2 {
		t.Errorf("the loaded image retains %d bytes", retained)
	}
}

// Two images are unpacked concurrently. Each one alone fits in half of the free disk space, but
// together they need more than half.
func TestConcurrentUnpacksLeaveFreeSpace(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", host.ReservedBytes+16<<20)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	img := imageOf(t, tarOf(t, entry{"a", strings.Repeat("x", 7<<20)}))
	second := hookedImage{img, func() {
		if _, err := rootfs.Unpack(t.Context(), img, filepath.Join(dir, "first"), ampleLimit, nil); err != nil {
			t.Errorf("unpack the first image: %v", err)
		}
	}}
	if _, err := rootfs.Unpack(t.Context(), second, filepath.Join(dir, "second"), ampleLimit, nil); err == nil || !strings.Contains(err.Error(), "free disk space") {
		t.Errorf("got %v, want an error about free disk space", err)
	}
}
