package image

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// mkfs returns the file "disk" that a shell script creates.
func mkfs(t *testing.T, script string) []byte {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return mustRead(t, filepath.Join(cmd.Dir, "disk"))
}

// TestTruncatedFiles truncates a file of each format at many lengths. Importing a truncated file
// must fail. The exception is a file that lost only padding, which may be imported if it yields the
// complete disk.
func TestTruncatedFiles(t *testing.T) {
	disk := rawDisk(2 * mib)
	r := rand.New(rand.NewPCG(3, 4))
	for i := len(disk) - 70_000; i < len(disk); i++ {
		disk[i] = 1 + byte(r.IntN(15)) // compressible, and never zero
	}
	qcow2, stream := toQCOW2(t, disk), convert(t, disk, "vmdk", "-o", "subformat=streamOptimized")
	vhdx := convert(t, disk, "vhdx", "-o", "block_size=1M,log_size=1M")
	for name, file := range map[string][]byte{
		"raw":                disk,
		"ext4":               mkfs(t, "mkfs.ext4 -q disk 2M"),
		"qcow2":              qcow2,
		"qcow2 v2":           toQCOW2(t, disk, "-o", "compat=0.10"),
		"qcow2 subclusters":  toQCOW2(t, disk, "-o", "extended_l2=on"),
		"qcow2 deflate":      toQCOW2(t, disk, "-c"),
		"qcow2 zstd":         toQCOW2(t, disk, "-c", "-o", "compression_type=zstd"),
		"vmdk":               convert(t, disk, "vmdk"),
		"vmdk stream":        stream,
		"vdi":                convert(t, disk, "vdi"),
		"vhdx":               vhdx,
		"vhdx, table at end": vhdxTableLast(vhdx),
		"ova":                tarOf(t, entry{"a.ovf", ovf("d")}, entry{"d", stream}),
		"gzip":               pack(t, "gzip", disk),
		"xz":                 pack(t, "xz", disk, "-0"),
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t)
			importFile := func(data []byte) (*Staged, error) {
				return s.Import(t.Context(), "A", Request{Data: bytes.NewReader(data)}, ignore)
			}
			whole, err := importFile(file)
			if err != nil {
				t.Fatal(err)
			}
			n, last := len(file), len(bytes.TrimRight(file, "\x00"))
			for _, length := range []int{n - 1, last - 20, n - sector, n - 40_960, n - mib, n / 2, 150_016, 4096} {
				if length <= 0 || length >= n {
					continue
				}
				got, err := importFile(file[:length])
				if err == nil && got.SHA256 != whole.SHA256 || err != nil && !errors.Is(err, ErrNotImage) {
					t.Errorf("cut from %d to %d bytes: imported a different disk, or failed wrongly: %v", n, length, err)
				}
			}
		})
	}
}

// A complete qcow2 file may end with the last byte of a compressed cluster.
func TestCompressedQCOW2WithoutPadding(t *testing.T) {
	for _, kind := range []string{"zlib", "zstd"} {
		file := toQCOW2(t, bytes.Repeat([]byte("data"), 16<<10), "-c", "-o", "compression_type="+kind)
		file = file[:len(bytes.TrimRight(file, "\x00"))+8]
		if _, err := newStore(t).Import(t.Context(), "A", Request{Data: bytes.NewReader(file)}, ignore); err != nil {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

func TestQemuImgIsUnprivileged(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	s := newStore(t, func(o *Options) { o.Tool = "id" })
	if out, err := s.qemuImg(t.Context(), []string{"-u"}, nil, nil); err != nil || string(out) == "0\n" {
		t.Errorf("qemu-img runs as user %s, error %v; want an unprivileged user", out, err)
	}
}

// vhdxTableLast moves the block allocation table, which QEMU puts first, to the end of the file.
func vhdxTableLast(file []byte) []byte {
	le := binary.LittleEndian
	offset, length := le.Uint64(file[192<<10+32:]), uint64(le.Uint32(file[192<<10+40:]))
	moved := slices.Concat(file, file[offset:offset+length])
	for _, at := range []int{192 << 10, 256 << 10} { // the region table and its copy
		table := moved[at:][:64<<10]
		le.PutUint64(table[32:], uint64(len(file)))
		le.PutUint32(table[4:], 0)
		le.PutUint32(table[4:], crc32.Checksum(table, crc32.MakeTable(crc32.Castagnoli)))
	}
	return moved
}
